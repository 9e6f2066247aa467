#!/usr/bin/env bash
# Checks the Python files below with ruff, and those that users run with mypy too. Installs both from PyPI into target/.
# Add each new file to the list.
set -euo pipefail
cd "$(dirname "$0")/.."
shipped=(deploy/cloud/aws/host/heal.py)
files=(tests/cloud/{models,samples,test_models}.py tests/cloud/vendors/*.py tests/prometheus.py tests/aws/*.py tests/guest/pause.py tests/mutants/run.py "${shipped[@]}")
version=0.17.8
mypy_version=2.5.0
venv=target/ruff-$version-mypy-$mypy_version

if ! "$venv/bin/ruff" --version >/dev/null 2>&1; then
    # shellcheck source=/dev/null
    . tests/need.sh python3:python3-venv
    # Debian's python3 cannot make a venv without this module.
    # shellcheck source=/dev/null
    . tests/need.sh "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')/ensurepip/__init__.py:python3-venv"
    python3 -m venv --clear "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check "ruff==$version" "mypy==$mypy_version"
fi
options=(--isolated --no-cache --line-length 140 --target-version py311 --config 'src = ["tests/cloud", "tests/aws"]')
"$venv/bin/ruff" check --quiet "${options[@]}" --select E,F,W,I,B,UP "${files[@]}"
"$venv/bin/ruff" format --quiet --diff "${options[@]}" "${files[@]}"
"$venv/bin/mypy" --strict --no-error-summary --cache-dir "$venv/cache" "${shipped[@]}"
