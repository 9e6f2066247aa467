#!/bin/sh
# prerequisites.sh [deb | install]: names all that this target of the Makefile would miss, before anything is compiled.
set -eu
missing=
lacks() { missing="$missing
  $1"; }
needs() { command -v "$1" >/dev/null || lacks "$1: $2"; }

needs "${CARGO:-cargo}" 'install Rust from https://rustup.rs; if only sudo lacks it, run "make deb" without sudo'
needs cc 'apt-get install gcc'
needs python3 'apt-get install python3'
needs dpkg-deb 'this is not Debian or Ubuntu; see "Other distributions" in docs/guide/install.md'
if command -v cc >/dev/null && ! echo '#include <stdio.h>' | cc -E - >/dev/null 2>&1; then
    lacks 'the headers of the C library: apt-get install libc6-dev'
fi
if [ "${1:-}" = install ]; then
    needs apt-get 'run "make deb", and install the package with dpkg'
    [ "$(id -u)" = 0 ] || lacks 'root: run "make deb", and then as root: apt-get install ./target/dist/haclusterd_*.deb'
fi
if [ -n "$missing" ]; then
    echo "make ${1:-deb} needs:$missing" >&2
    exit 1
fi
"$(dirname "$0")/release/package-version.sh" 0 >/dev/null
