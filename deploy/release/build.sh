#!/usr/bin/env bash
# Builds a release in target/dist. sign.sh completes it. `make release` runs this on Debian 12, on amd64 or arm64.
#
#   RELEASE_ARCHS            [default: amd64 arm64]
#   CARGO_PROFILE_RELEASE_*  cargo's settings, for a quicker build
set -euo pipefail
cd "$(dirname "$0")/../.."
export CARGO_TARGET_DIR=$PWD/target
dist=$PWD/target/dist work=$PWD/target/release-work
archs=${RELEASE_ARCHS:-amd64 arm64} native=$(dpkg --print-architecture)
SOURCE_DATE_EPOCH=$(deploy/release/commit-time.sh)
export SOURCE_DATE_EPOCH
# The smallest program, however long it takes to build.
export CARGO_PROFILE_RELEASE_LTO=${CARGO_PROFILE_RELEASE_LTO:-fat}
export CARGO_PROFILE_RELEASE_CODEGEN_UNITS=${CARGO_PROFILE_RELEASE_CODEGEN_UNITS:-1}

declare -A machines=([amd64]=x86_64 [arm64]=aarch64)
for arch in $archs; do
    [ -n "${machines[$arch]-}" ] || { echo "RELEASE_ARCHS: expected amd64 or arm64, got \"$arch\"" >&2; exit 1; }
done

# shellcheck source=/dev/null
. tests/need.sh rpmbuild:rpm python3:python3
rm -rf "$dist" "$work"
mkdir -p "$dist/apt/pool" "$work"

deploy/release/inventory.py target/packaging
deploy/release/compile.sh
deploy/packaging.sh target/release/haclusterd
version=$(target/release/haclusterd --version | cut -d ' ' -f 2)
package_version=$(cat target/packaging/version)

# use_cross_compiler ARCH: lets cargo build for this architecture.
use_cross_compiler() {
    local machine=${machines[$1]} rust=$PWD/target/rust-$1 rust_version
    local triple=$machine-unknown-linux-gnu gcc=$machine-linux-gnu-gcc
    # shellcheck source=/dev/null
    . tests/need.sh "$gcc:gcc-${machine/_/-}-linux-gnu" "/usr/$machine-linux-gnu/lib/libc.a:libc6-dev-$1-cross"
    export CARGO_BUILD_TARGET=$triple "CARGO_TARGET_${machine^^}_UNKNOWN_LINUX_GNU_LINKER=$gcc"
    if [ ! -d "$rust" ] && timeout 60 rustup target add "$triple"; then return; fi

    rust_version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    if [ ! -d "$rust" ] && ! micromamba create --yes --quiet --prefix "$rust" --channel conda-forge "rust>=$rust_version" "rust-std-$triple"; then
        echo "neither rustup nor micromamba can install Rust for $triple; to leave it out: make release RELEASE_ARCHS=$native" >&2
        exit 1
    fi
    export RUSTC=$rust/bin/rustc
}

# package ARCH: builds the Debian package, and the RPM and the tar.gz with the same files. Also builds the static binary.
package() {
    local machine=${machines[$1]} binary=target/release/haclusterd root=$work/$1 deb=$dist/haclusterd_${version}_$1.deb
    if [ "$1" != "$native" ]; then
        use_cross_compiler "$1"
        binary=target/$CARGO_BUILD_TARGET/release/haclusterd
    fi
    cargo rustc --release --locked -p haclusterd --bin haclusterd -- -C target-feature=+crt-static
    cp "$binary" "$dist/haclusterd-$version-$machine-static"
    deploy/release/compile.sh
    deploy/debian/build.sh "$binary" "$1" "$deb"
    ln "$deb" "$dist/apt/pool/"
    dpkg-deb --extract "$deb" "$root"
    install -m 644 LICENSE-* "$root/usr/share/doc/haclusterd/"
    # Without directories, so that unpacking it over / does not change their modes.
    (cd "$root" && find usr -type f | sort) |
        tar --create --gzip --directory "$root" --files-from - --owner 0 --group 0 --numeric-owner --mtime "@$SOURCE_DATE_EPOCH" \
            --file "$dist/haclusterd-$version-$machine.tar.gz"
    deploy/release/rpm.sh "$deb" "$dist/haclusterd-$version.$machine.rpm"
}
for arch in $archs; do (package "$arch"); done
deploy/keepalived/build.sh "$package_version" "$dist"
ln "$dist"/haclusterd-keepalived_*.deb "$dist/apt/pool/"
deploy/release/rpm.sh "$dist"/haclusterd-keepalived_*.deb "$dist/haclusterd-keepalived-$version.noarch.rpm"

cp target/packaging/{THIRD-PARTY-NOTICES.txt,sbom.cdx.json} "$dist"
