#!/usr/bin/env bash
# run.sh [PATTERN]: breaks one rule of the ownership protocol after the other in a copy of the engine, and runs the engine's tests and the
# simulation. A test must fail for each broken rule. Prints a line for each rule, and fails if no test has noticed one of them.
#
# PATTERN: only rules whose name matches this regular expression. SEEDS (300): number of simulated sequences of events.
#
# rules.txt has a block for each broken rule, separated by empty lines: the name of the rule, the file in src/engine, the lines to replace
# ("- ") and the new lines ("+ "). The lines to replace must occur exactly once in the file.
set -euo pipefail
cd "$(dirname "$0")/../.."
target=$(cargo metadata --format-version 1 --no-deps --locked | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')/mutants
export CARGO_TARGET_DIR=$target/target CARGO_INCREMENTAL=1 SIM_SEEDS=${SEEDS:-300} RUST_BACKTRACE=0
mkdir -p "$target/tree"
# With new times, because an interrupted run can have compiled a broken rule.
git ls-files --cached --others --exclude-standard | tar -c --files-from=- | tar -x --touch -C "$target/tree"
engine=$target/tree/src/engine
cp -r "$engine" "$target/whole"
trap 'rm -rf "$target/whole" "$target/tree"' EXIT
cd "$target/tree"

# Prints the name of the first test that fails, or nothing if all pass.
found_by() {
    {
        timeout 300 cargo test --locked -p haclusterd-engine --lib 2>&1 &&
            timeout 300 cargo test --locked -p haclusterd-engine --test sim 2>&1
    } >"$target/log" || sed -n 's/^test \(.*\) \.\.\. FAILED$/\1/p; s/^\(error.*\)/\1/p' "$target/log" | head -n 1
}

failed=$(found_by)
[ -z "$failed" ] || { echo "$failed fails without any broken rule" >&2; exit 1; }

missed=0
while IFS= read -r name; do
    IFS= read -r file
    old= new=
    while IFS= read -r line && [ -n "$line" ]; do
        case $line in
            '- '*) old+=${old:+$'\n'}${line#- } ;;
            '+ '*) new+=${new:+$'\n'}${line#+ } ;;
        esac
    done
    [[ $name =~ ${1:-.} ]] || continue
    cp "$target/whole/$file" "$engine/$file"
    old=$old new=$new perl -0pi -e '$n = s/\Q$ENV{old}\E/$ENV{new}/g; END { exit($n != 1) }' "$engine/$file" ||
        { echo "$name: $file must contain this text exactly once: $old" >&2; exit 1; }
    failed=$(found_by)
    printf '%-7s %s%s\n' "${failed:+found}${failed:-MISSED}" "$name" "${failed:+: $failed}" | sed 's/^found[^ ]*/found  /'
    [ -n "$failed" ] || missed=$((missed + 1))
    cp "$target/whole/$file" "$engine/$file"
done <tests/mutants/rules.txt
[ $missed = 0 ] || { echo "no test noticed $missed of the broken rules" >&2; exit 1; }
