#!/usr/bin/env bash
# Checks deploy/cloud/cloud-init.yaml with cloud-init's schema, and its script with shellcheck.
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
sed -n 's/^      //p' $file | shellcheck -
