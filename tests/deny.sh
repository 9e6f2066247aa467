#!/usr/bin/env bash
# Checks the dependencies against deny.toml. Their licenses and sources only need cargo, and no network once it has the crates.
# If the database of advisories can be reached, this also installs and runs cargo-deny.
set -euo pipefail
cd "$(dirname "$0")/.."
database=https://github.com/RustSec/advisory-db
allowed=$(awk '/^\[/ { table = $0 } table == "[licenses]" && /^allow = /, /\]/ { sub(/#.*/, ""); print }' deny.toml)

# is_allowed EXPRESSION: evaluates an SPDX expression such as "(MIT OR Apache-2.0) AND Zlib". Older crates write OR as "/".
is_allowed() {
    local words word formula=
    # shellcheck disable=SC2001 # several replacements
    read -ra words < <(sed 's|/| OR |g; s/[()]/ & /g; s/ WITH /_WITH_/g' <<<"$1")

    for word in "${words[@]}"; do
        case $word in
            AND) formula+=' &&' ;;
            OR) formula+=' ||' ;;
            '(' | ')') formula+=" $word" ;;
            *) if [[ $allowed = *\""${word//_/ }"\"* ]]; then formula+=' 1'; else formula+=' 0'; fi ;;
        esac
    done
    ((formula)) 2>/dev/null
}

crates=$(cargo tree --locked --workspace --all-features --prefix none --format '{l}|{p}' | sed '/^$/d; s/\(|[^(]*\) (.*/\1/' | sort -u)
status=0
while IFS='|' read -r license crate; do
    if ! is_allowed "$license"; then
        echo "$crate: deny.toml does not allow its license: ${license:-none stated}" >&2
        status=1
    fi
done <<<"$crates"

if grep -Hn '^source = ' Cargo.lock | grep -vF '"registry+https://github.com/rust-lang/crates.io-index"' >&2; then
    echo "only crates from crates.io are allowed" >&2
    status=1
fi
[ $status = 0 ] || exit $status
echo "licenses and sources of $(wc -l <<<"$crates") crates are allowed"

# shellcheck source=/dev/null
. tests/need.sh git:git
if ! GIT_TERMINAL_PROMPT=0 timeout 20 git ls-remote "$database" HEAD >/dev/null 2>&1; then
    echo "NOT RUN: advisories were not checked: cannot reach $database"
    exit
fi
cargo deny --version >/dev/null 2>&1 || cargo install --locked cargo-deny@0.22.3
cargo deny --locked check
