#!/bin/sh
# prerequisites.sh [deb | install | plain]: names all that the Makefile would miss, before anything is compiled.
# `install` is `make install` with a package, and `plain` is `make install` without one.
set -eu
mode=${1:-deb} missing=
lacks() { missing="$missing
  $1"; }
needs() { command -v "$1" >/dev/null || lacks "$1: $2"; }

target=install compiler='apt-get install gcc' headers='apt-get install libc6-dev'
[ "$mode" != deb ] || target=deb
if [ "$mode" = plain ] && ! command -v apt-get >/dev/null; then
    compiler='install gcc' headers='install glibc-devel, or the like'
fi

without_sudo='make install SUDO=sudo'
[ "$mode" != deb ] || without_sudo='make deb'
needs "${CARGO:-cargo}" "install Rust from https://rustup.rs; if only sudo lacks it, run \"$without_sudo\" without sudo"
needs cc "$compiler"
if command -v cc >/dev/null && ! echo '#include <stdio.h>' | cc -E - >/dev/null 2>&1; then
    lacks "the headers of the C library: $headers"
fi

if [ "$mode" = plain ]; then
    needs find 'install findutils'
    needs gzip 'install gzip'
    [ "${PREFIX:-/usr}" = /usr ] || lacks "PREFIX=/usr, which the units name; for the program alone: cargo install --locked --path ."
else
    needs python3 'apt-get install python3'
    needs dpkg-deb 'this is not Debian or Ubuntu; "make install" needs no package'
fi
if [ $target = install ] && [ -z "${DESTDIR:-}${SUDO:-}" ] && [ "$(id -u)" != 0 ]; then
    lacks 'root: run "make install SUDO=sudo"'
fi

if [ -n "$missing" ]; then
    echo "make $target needs:$missing" >&2
    exit 1
fi
"$(dirname "$0")/release/package-version.sh" 0 >/dev/null
