#!/usr/bin/env bash
# run.sh [TARGET…]: tests parsers with libFuzzer, which changes inputs to reach more of the code. Without TARGET, it tests all of them,
# two at a time, each for FUZZ_SECONDS (3600). Inputs that cause a failure are saved in corpus/TARGET/, and `make test` then tries them,
# too. Needs a C++ compiler; installs cargo-fuzz.
set -euo pipefail
cd "$(dirname "$0")/../.."
cargo fuzz --version >/dev/null 2>&1 || cargo install --locked cargo-fuzz
# Allows the unstable compiler options that cargo-fuzz needs, also with a stable compiler.
export RUSTC_BOOTSTRAP=1
found=$PWD/target/fuzz
# The same versions of the crates as in the program. Cargo adds those of the fuzzer.
cp Cargo.lock tests/fuzz/Cargo.lock
cargo fuzz build --fuzz-dir tests/fuzz --target-dir "$found/build" guided
program=$(find "$found/build" -path '*/release/guided' -type f)

fuzz() {
    local seeds="$found/$1" saved="$PWD/tests/fuzz/corpus/$1"
    mkdir -p "$seeds" "$saved"
    FUZZ_TARGET=$1 FUZZ_SEEDS=$seeds "$program" "$seeds" "$saved" -artifact_prefix="$saved/" -max_len=8192 -timeout=10 \
        -rss_limit_mb=2048 -max_total_time="${FUZZ_SECONDS:-3600}" >"$found/$1.log" 2>&1 && verdict=ok || verdict=FAILED
    echo "$verdict $1: $(grep -o '^Done.*' "$found/$1.log" || tail -n 3 "$found/$1.log")"
    rmdir --ignore-fail-on-non-empty "$saved"
    [ "$verdict" = ok ]
}
export -f fuzz
export found program
[ $# -gt 0 ] || mapfile -t names < <("$program")
printf '%s\n' "${names[@]-$@}" | xargs -P 2 -I{} bash -c 'fuzz {}'
