#!/usr/bin/env bash
# run.sh [PATTERN]: breaks one rule of the ownership protocol after the other in a copy of the engine, and runs the engine's tests and the
# simulation. For a rule of the shared files, it runs only their random stories. A test must fail for each broken rule. Prints a line for each rule, and fails if no test has noticed one of them.
# It also fails if a broken rule does not compile, if its tests time out, or if PATTERN matches no rule.
#
# PATTERN: only rules whose name matches this regular expression. SEEDS (300): number of simulated sequences of events, and of stories.
#
# rules.txt has a block for each broken rule, separated by empty lines: the name of the rule, the file relative to src/engine, the lines to replace
# ("- ") and the new lines ("+ "). The lines to replace must occur exactly once in the file.
set -euo pipefail
cd "$(dirname "$0")/../.."
target=$(cargo metadata --format-version 1 --no-deps --locked | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')/mutants
export CARGO_TARGET_DIR=$target/target CARGO_INCREMENTAL=1 SIM_SEEDS=${SEEDS:-300} STORIES=${SEEDS:-300} RUST_BACKTRACE=0
mkdir -p "$target/tree"
# With new times, because an interrupted run can have compiled a broken rule.
git ls-files --cached --others --exclude-standard | tar -c --files-from=- | tar -x --touch -C "$target/tree"
engine=$target/tree/src/engine
trap 'rm -rf "$target/whole.rs" "$target/tree"' EXIT
cd "$target/tree"
# In seconds. It must let the whole simulation end on two slow cores.
limit=1800

# Sets `result` to found, MISSED, TIMEOUT or ERROR, and `detail` to the first test that fails or to the cause.
run_tests() {
    local tests status
    for tests in "${suites[@]}"; do
        if ! cargo test --locked -p "$crate" "$tests" --no-run >"$target/log" 2>&1; then
            result=ERROR detail="does not compile: $(sed -n '/^error/{p;q}' "$target/log")"
            return
        fi
        status=0
        # One failure is enough. The tests end when nothing reads their output.
        timeout $limit cargo test --locked -p "$crate" "$tests" -- --include-ignored "${options[@]}" 2>&1 |
            sed '/^test .* FAILED$/q' >"$target/log" || status=$?
        [ $status != 0 ] || continue
        detail=$(sed -n '/^test \(.*\) \.\.\. FAILED$/{s//\1/p;q}' "$target/log")
        if [ -n "$detail" ]; then
            # The stories name the guarantee that they have found broken.
            detail+=$(sed -n 's/.*\(guarantee [0-9]\): .*/, \1/p' "$target/log" | head -n 1)
            result=found
        elif [ $status = 124 ]; then
            result=TIMEOUT detail="cargo test $tests did not end within $limit s"
        else
            result=ERROR detail="cargo test $tests ended with status $status, but no test failed"
        fi
        return
    done
    result=MISSED detail=
}

sound= matched=0 missed=0 undecided=0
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
    case $file in
        ../files/*) crate=haclusterd-files suites=(--test=stories) options=(--nocapture) ;;
        *) crate=haclusterd-engine suites=(--lib --test=sim) options=() ;;
    esac
    if [[ $sound != *$crate* ]]; then
        sound+=" $crate"
        run_tests
        [ $result = MISSED ] || { echo "the tests fail without any broken rule: $detail" >&2; exit 1; }
    fi
    matched=$((matched + 1))
    cp "$engine/$file" "$target/whole.rs"
    old=$old new=$new perl -0pi -e '$n = s/\Q$ENV{old}\E/$ENV{new}/g; END { exit($n != 1) }' "$engine/$file" ||
        { echo "$name: $file must contain this text exactly once: $old" >&2; exit 1; }
    run_tests
    printf '%-7s %s%s\n' "$result" "$name" "${detail:+: $detail}"
    case $result in
        MISSED) missed=$((missed + 1)) ;;
        TIMEOUT | ERROR) undecided=$((undecided + 1)) ;;
    esac
    cp "$target/whole.rs" "$engine/$file"
done <tests/mutants/rules.txt
[ $matched != 0 ] || { echo "no rule matches ${1:-.}" >&2; exit 1; }
[ $missed = 0 ] || echo "no test noticed $missed of the broken rules" >&2
[ $undecided = 0 ] || echo "$undecided of the broken rules ended with an error or a timeout" >&2
[ $((missed + undecided)) = 0 ]
