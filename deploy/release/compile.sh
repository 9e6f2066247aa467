#!/usr/bin/env bash
# Builds the program for a release: target/release/haclusterd, or that of CARGO_BUILD_TARGET.
#
# A program needs the glibc against which it was linked. Zig's linker knows the symbols of glibc 2.28, so the packages also run on
# Debian 11 and RHEL 8. This script installs it from PyPI to target/zig.
set -euo pipefail
cd "$(dirname "$0")/../.."
zig=$PWD/target/zig
machine=${CARGO_BUILD_TARGET:-$(uname -m)}
machine=${machine%%-*}

tools=(ziglang==0.17.1 cargo-zigbuild==0.25.1)
if ! grep -qsxF "${tools[*]}" "$zig/installed"; then
    # shellcheck source=/dev/null
    . tests/need.sh /usr/share/doc/python3-venv:python3-venv
    python3 -m venv "$zig"
    "$zig/bin/pip" install --quiet --disable-pip-version-check "${tools[@]}"
    echo "${tools[*]}" >"$zig/installed"
fi
linker=$zig/$machine-linker
cat >"$linker" <<SCRIPT
#!/bin/sh
PATH="$zig/bin:\$PATH" exec cargo-zigbuild zig cc -- -target $machine-linux-gnu.2.28 "\$@"
SCRIPT
chmod +x "$linker"
cargo rustc --release --locked -p haclusterd --bin haclusterd -- -C linker="$linker"
