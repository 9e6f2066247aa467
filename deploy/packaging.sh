#!/bin/sh
# What packages need beside the binary, made by the binary itself. Usage: packaging.sh BINARY
set -eu
cd "$(dirname "$0")/.."
binary=$1
packaging=target/packaging

rm -rf "$packaging/man"
mkdir -p "$packaging/man"
"$binary" man "$packaging/man"
for shell in bash fish zsh; do "$binary" completions "$shell" >"$packaging/haclusterd.$shell"; done
deploy/release/package-version.sh "$("$binary" --version | cut -d ' ' -f 2)" >"$packaging/version"
cat >"$packaging/changelog" <<TEXT
haclusterd ($(cat "$packaging/version")) unstable; urgency=medium

  * /usr/share/doc/haclusterd/CHANGELOG.md says what has changed.

 -- The haclusterd authors <maintainers@haclusterd.invalid>  $(date -uR -d "@$(deploy/release/commit-time.sh)")
TEXT
