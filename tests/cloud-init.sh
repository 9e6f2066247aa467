#!/usr/bin/env bash
# Checks deploy/cloud/cloud-init.yaml with cloud-init's schema, and its scripts with shellcheck. Then tests its bootcmd.
# cloud-init is only unpacked, in target/: an installed one would configure this machine at its next boot.
set -euo pipefail
cd "$(dirname "$0")/.."
file=deploy/cloud/cloud-init.yaml
root=target/cloud-init
modules=/usr/lib/python3/dist-packages
# shellcheck source=/dev/null
. tests/need.sh shellcheck:shellcheck $modules/yaml/__init__.py:python3-yaml $modules/jsonschema/__init__.py:python3-jsonschema \
    $modules/jinja2/__init__.py:python3-jinja2 $modules/requests/__init__.py:python3-requests \
    $modules/configobj/__init__.py:python3-configobj $modules/jsonpatch.py:python3-jsonpatch

if [ ! -e $root/usr/bin/cloud-init ]; then
    mkdir -p $root
    (cd $root && { apt-get -qq download cloud-init || { apt-get -qq update && apt-get -qq download cloud-init; }; })
    dpkg-deb --extract $root/cloud-init_*.deb $root
fi
PYTHONPATH=$root$modules /usr/bin/python3 $root/usr/bin/cloud-init schema --config-file $file

part() { /usr/bin/python3 -c "import sys, yaml; print(yaml.safe_load(sys.stdin)$1)" <$file; }
part '["write_files"][-1]["content"]' | shellcheck -
part '["bootcmd"][0]' | shellcheck --shell sh -
# units-haproxy.sh tests the module's drop-in.
part "['write_files'][0]['content'].strip()" | diff - <(grep -v '^#' deploy/cloud/aws/host/wait-for-cloud.conf)

place=$(mktemp -d)
trap 'rm -r "$place"' EXIT
bootcmd=$(part '["bootcmd"][0]' | sed "s,/etc/haclusterd,$place,")

# boot ID EXPECTED [CODE]: boots with this instance ID, while `reset` exits with CODE. Compares the commands and the files.
boot() {
    local seen
    seen=$(INSTANCE_ID=$1 sh -c "systemctl() { echo \$1; }; haclusterd() { echo \$1; return ${3:-0}; }; $bootcmd" || echo failed)
    seen=$(cd "$place" && echo "$seen" ./* "$(cat instance-id)" | xargs)
    [ "$seen" = "$2" ] || { echo "bootcmd with the ID \"$1\": expected \"$2\", got \"$seen\"" >&2; exit 1; }
}
for id in i-1 i-1 '' iid-datasource-none; do
    boot "$id" './instance-id i-1'
done
boot i-2 'stop reset failed ./instance-id ./never-create i-1' 1
boot i-2 'stop reset ./instance-id ./never-create i-2'
boot i-2 './instance-id ./never-create i-2'
