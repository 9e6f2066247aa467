#!/usr/bin/env bash
# run.sh DIRECTORY HACLUSTERD: tests the calls to AWS with moto, and the probe for load balancers with nginx, in a network namespace.
# Then checks the requests in the file that CLOUD_REQUESTS names, if it is set, against the vendors' API models (models.py).
# Python packages are installed in DIRECTORY. `make recipe NAME=cloud` runs this.
set -euo pipefail
venv=$(realpath -m "$1")
HACLUSTERD=$(realpath "$2")
export HACLUSTERD
requests=${CLOUD_REQUESTS:+$(realpath -e "$CLOUD_REQUESTS")}
cd "$(dirname "$0")"

if [ "$(id -u)" -ne 0 ]; then
    echo "the test makes a network namespace: run it as root (sudo make recipe NAME=cloud)" >&2
    exit 1
fi
for tool in python3 ip nginx; do
    if ! command -v "$tool" >/dev/null; then
        echo "$tool is missing: apt-get install python3-venv iproute2 nginx-light" >&2
        exit 1
    fi
done
if ! cmp -s requirements.txt "$venv/installed"; then
    echo "installing the AWS command line, moto and the vendors' API models from PyPI into $venv"
    python3 -m venv "$venv" || { echo "no venv can be made: apt-get install python3-venv" >&2; exit 1; }
    "$venv/bin/pip" install --quiet --disable-pip-version-check -r requirements.txt
    cp requirements.txt "$venv/installed"
fi
export PATH=$venv/bin:$PATH PYTHONDONTWRITEBYTECODE=1
status=0
unshare --net python3 -m unittest "${@:3}" || status=1
if [ -n "$requests" ]; then
    unshare --net python3 models.py "$requests" || status=1
fi
exit $status
