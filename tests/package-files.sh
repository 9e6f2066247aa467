#!/usr/bin/env bash
# Tests that the package has the project's files from deploy, and none that a user has put beside them.
# The RPM and the tar.gz are made from that package. Also tests the plain installation, and its removal.
# `make lint` runs this, with a stand-in for the binary.
set -euo pipefail
cd "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
fail() { echo "$*" >&2; exit 1; }

# A source archive has no repository, so the copy has none.
cp -a --parents ./*.md LICENSE-* deploy docs tests/{,released/}README.md "$work"
mkdir -p "$work/target/packaging/man"
touch "$work"/target/packaging/{man/haclusterd.{1,5},haclusterd.{bash,fish,zsh},THIRD-PARTY-NOTICES.txt,changelog}
echo 1 >"$work/target/packaging/version"

secret="a user's secret"
for file in cloud/aws/example/{terraform.tfvars,terraform.tfstate{,.backup},.terraform/terraform.tfstate,mine.tf,site.pem,url} \
    cloud/my-init.yaml ansible/inventory.yml ansible/group_vars/all.yml prometheus/password grafana/token; do
    install -D /dev/stdin "$work/deploy/$file" <<<"$secret"
done
"$work/deploy/debian/build.sh" /bin/true all "$work/package.deb" >/dev/null
dpkg-deb --extract "$work/package.deb" "$work/root"
! grep -rlF "$secret" "$work/root" || fail "the package has these files of a user"

doc=$work/root/usr/share/doc/haclusterd
for file in alerts.yml haclusterd.json cloud-init.yaml; do
    [ -f "$doc/examples/$file" ] || fail "the package lacks the example $file"
done
if [ -e .git ]; then
    git ls-files deploy/{ansible,cloud,grafana,prometheus} ':!deploy/ansible/inventory.yml' | while read -r file; do
        cmp -s "$file" "$doc/$file" || fail "the package lacks $file: add it to deploy/manual.txt"
    done
fi

plain=$work/'plain root'
install_plain() { DESTDIR=$plain "$work/deploy/install.sh" "$@" >/dev/null; }
kept=(etc/haclusterd/haclusterd.toml usr/lib/systemd/system/nginx.service.d/mine.conf var/lib/haclusterd/identity.pem)
for file in "${kept[@]}"; do install -D /dev/null "$plain/$file"; done

touch "$work/docs/outdated.md"
install_plain /bin/true
rm "$work/docs/outdated.md"
install_plain /bin/true
"$plain/usr/sbin/haclusterd" || fail "the installed program does not run"
diff -r "$work/root/usr/share/doc/haclusterd/docs" "$plain/usr/share/doc/haclusterd/docs" || fail "an upgrade must remove outdated files"
! grep -rlF "$secret" "$plain" || fail "the plain installation has these files of a user"

# A package that is installed later takes the files over.
install -D /dev/stdin "$plain/var/lib/dpkg/info/haclusterd.list" <<<"/usr/sbin/haclusterd"
{ dpkg-deb --field "$work/package.deb"; echo 'Status: install ok installed'; } >"$plain/var/lib/dpkg/status"
! install_plain --remove 2>/dev/null || fail "the files of a package must not be removed"
! install_plain /bin/true 2>/dev/null || fail "the files of a package must not be replaced"
rm -r "$plain/var/lib/dpkg"

install_plain --remove
left=$(cd "$plain" && find . -type f -printf '%P\n' -o -path './usr/*haclusterd*' -print | sort | xargs)
[ "$left" = "${kept[*]}" ] || fail "after the removal, expected ${kept[*]}, got $left"
