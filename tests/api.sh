#!/usr/bin/env bash
# api.sh COMMIT: compares the public items of the crates with those of a release, by cargo-semver-checks. Exits with 1 if an item was
# removed, renamed or changed. New variants and fields are only reported.
#
# Keeps the tool, the release's items and the reports in target/test-api. The tool needs Rust 1.93.
set -euo pipefail
cd "$(dirname "$0")/.."

crates=(haclusterd-proto haclusterd-engine haclusterd-journal keepalived-conf haclusterd)
# The lints that a new variant or field sets off.
additions=(
    constructible_struct_adds_field constructible_struct_adds_private_field
    enum_struct_variant_field_added enum_tuple_variant_field_added
    enum_variant_added enum_no_repr_variant_discriminant_changed enum_discriminants_undefined_non_unit_variant
)
# Each version reads the rustdoc formats of only a few Rust releases.
tool=cargo-semver-checks@0.51.0
# The tool's exit code if it has finished, and has findings.
has_findings=100

fail() {
    echo "$*" >&2
    exit 2
}

[ $# = 1 ] || fail "usage: $0 COMMIT"
commit=$(git rev-parse --quiet --verify --short=7 "$1^{commit}") ||
    fail "this source has no commit $1; use a clone with the whole history"
work=$PWD/target/test-api
released=$work/$commit-$(rustc --version | cut -d' ' -f2)
export CARGO_INCREMENTAL=0
unset CARGO_BUILD_TARGET

# describe SOURCE DIRECTORY: writes rustdoc's JSON of each crate. The tool could do that itself, but it would ignore Cargo.lock,
# and compile the dependencies again for each crate and commit.
describe() (
    cd "$1"
    export CARGO_TARGET_DIR=$work/build RUSTC_BOOTSTRAP=1
    export RUSTDOCFLAGS='-Z unstable-options --output-format=json --document-private-items --document-hidden-items --cap-lints=allow'

    # Otherwise, cargo could take the crates of two commits for the same.
    cargo clean --quiet --locked "${crates[@]/#/--package=}"
    cargo doc --locked --lib --no-deps "${crates[@]/#/--package=}"
    rm -rf "$2"
    mv "$CARGO_TARGET_DIR/doc" "$2"
)

# Without optimization, because that takes longer than many runs.
cargo install --locked --debug --config 'profile.dev.package."*".opt-level=0' --config profile.dev.debug=false --root "$work" $tool

if [ ! -d "$released" ]; then
    source=$(mktemp -d)
    trap 'rm -rf "$source"' EXIT
    git archive "$commit" | tar --extract --directory "$source"
    describe "$source" "$released"
fi
describe . "$work/present"

broken=()
for crate in "${crates[@]}"; do
    printf '\n%s\n' "$crate"
    json=${crate//-/_}.json report=$work/$crate.txt status=0
    "$work/bin/cargo-semver-checks" semver-checks --color never --release-type minor \
        --baseline-rustdoc "$released/$json" --current-rustdoc "$work/present/$json" | tee "$report" || status=$?
    [ $status != 0 ] || continue

    lints=$(sed -n 's/^--- failure \([a-z_]*\):.*/\1/p' "$report")
    [[ $status = "$has_findings" && $lints ]] || fail "$tool could not compare $crate"
    for lint in $lints; do
        if [[ " ${additions[*]} " = *" $lint "* ]]; then
            echo "$crate: $lint is allowed"
        else
            broken+=("$crate: $lint")
        fi
    done
done

if [ ${#broken[@]} != 0 ]; then
    printf '\nThese changes break programs for %s:\n' "$commit" >&2
    printf '  %s\n' "${broken[@]}" >&2
    exit 1
fi
printf '\nThe crates keep the public items of %s.\n' "$commit"
