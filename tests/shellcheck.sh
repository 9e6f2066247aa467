#!/usr/bin/env bash
# Checks the shell scripts below with shellcheck, and installs it. Add each new script to the list.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=/dev/null
. tests/need.sh shellcheck:shellcheck
shellcheck .ci/run deploy/release/*.sh deploy/{install,packaging,prerequisites,stage}.sh deploy/debian/{build.sh,postinst,prerm,postrm} \
    tests/{named,shellcheck,ruff,deny,check-release,cloud-init,demo-check,as-user,smoke}.sh tests/released/*.sh tests/{recipes,guest}/*.sh tests/vm/old-kernel.sh \
    deploy/keepalived/{build.sh,init,postinst,prerm,postrm} tests/package-{keepalived,drop-ins,files}.sh tests/firewalls.sh \
    tests/{containers,units,units-rpm,units-haproxy,units-certbot,units-files}.sh tests/services/*.sh deploy/cloud/aws/host/*.sh tests/aws/run.sh tests/aws/image/*
