#!/usr/bin/env bash
# run.sh DIRECTORY HACLUSTERD [TEST...]: applies deploy/cloud/aws to moto, boots hosts with its user data, and breaks them.
# Installs OpenTofu, its AWS provider, moto and the AWS command line in DIRECTORY. The logs of the last run are in DIRECTORY/run.
# Everything else runs in new namespaces, which have no route to the outside. `make recipe NAME=aws` runs this.
# IAM, the metadata service, the instance refresh, the lifecycle hook, cloud-init, APT and systemd are stand-ins.
# Not tested: Terraform, Debian's image, the security groups, the endpoint, SSH, hung hosts and a failed refresh.
set -euo pipefail
place=$(realpath -m "$1")
binary=$(realpath "$2")
cd "$(dirname "$0")"
PATH=$PATH:/usr/sbin:/sbin

if [ "$(id -u)" -ne 0 ]; then
    echo "the test makes namespaces: run it as root (sudo make recipe NAME=aws)" >&2
    exit 1
fi
# shellcheck source=/dev/null
. ../need.sh ip:iproute2 nft:nftables nginx:nginx-light /usr/bin/python3:python3 dpkg-deb:dpkg git:git openssl:openssl
if [ ! -x "$place/tofu/bin/tofu" ]; then
    command -v micromamba >/dev/null || { echo "OpenTofu comes from conda-forge: put micromamba into PATH" >&2; exit 1; }
    micromamba create --yes --quiet --prefix "$place/tofu" --channel conda-forge opentofu=1.11.5 terraform-provider-aws=6.46.0
fi
if ! cmp -s requirements.txt "$place/venv/installed"; then
    python3 -m venv "$place/venv" || { echo "no venv can be made: apt-get install python3-venv" >&2; exit 1; }
    "$place/venv/bin/pip" install --quiet --disable-pip-version-check -r requirements.txt
    cp requirements.txt "$place/venv/installed"
fi

rm -rf "$place/run"
mkdir "$place/run"
# The environment is empty, so that no tool finds real credentials. All processes end with the first one.
exec env -i PATH="$place/venv/bin:/usr/sbin:/usr/bin:/sbin:/bin" HOME="$place/run" PYTHONDONTWRITEBYTECODE=1 \
    PLACE="$place" HACLUSTERD="$binary" \
    unshare --net --mount --pid --kill-child --mount-proc python3 -u -m unittest --verbose --failfast "${@:3}"
