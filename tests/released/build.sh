#!/usr/bin/env bash
# build.sh [--deb | --release] COMMIT: builds the program of an earlier commit once, and prints where it is kept:
# target/released/COMMIT/haclusterd, with the dev profile.
#
#   --deb      build that commit's own Debian package instead: target/released/COMMIT/haclusterd.deb
#   --release  use the release profile: target/released/COMMIT/release/haclusterd
set -euo pipefail
cd "$(dirname "$0")/../.."

fail() {
    echo "$*" >&2
    exit 1
}

file=haclusterd profile=dev output=debug
case ${1:-} in
    --deb) file=haclusterd.deb; shift ;;
    --release) file=release/haclusterd profile=release output=release; shift ;;
esac
[[ $# = 1 && $1 =~ ^[0-9a-f]{7,40}$ ]] || fail "usage: $0 [--deb | --release] COMMIT, with 7 to 40 hex digits"
commit=$1
kept=$PWD/target/released/$commit
if [ -e "$kept/$file" ]; then
    echo "$kept/$file"
    exit
fi

[ -e .git ] || fail "cannot build $commit: this source has no history; use a clone of the repository"
if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    [ "$(git rev-parse --is-shallow-repository)" = false ] ||
        fail "cannot build $commit: this clone is shallow; run: git fetch --unshallow"
    fail "cannot build $commit: this repository has no such commit"
fi

# The source has its own target directory, because cargo takes the crates of two commits for the same. That
# directory stays until a build succeeds, so an interrupted one continues.
source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT
build=$kept/$file.build
mkdir -p "$build"
git archive "$commit" | tar --extract --directory "$source"
ln -s "$build" "$source/target"
PACKAGE_NUMBER=$(git rev-list --count "$commit")
export PACKAGE_NUMBER CARGO_TARGET_DIR=$source/target CARGO_INCREMENTAL=0
unset BUILD_COMMIT CARGO_BUILD_TARGET

echo "building $file of $commit for this and later runs" >&2
if [ "$file" != haclusterd.deb ]; then
    (cd "$source" && cargo build --locked --profile $profile --bin haclusterd) >&2
    mv "$build/$output/haclusterd" "$kept/$file"
else
    # The package's changelog takes its date from git.
    GIT_DIR=$(git rev-parse --absolute-git-dir) make -C "$source" deb >&2
    mv "$build"/dist/haclusterd_*.deb "$kept/$file"
fi
rm -rf "$build"
echo "$kept/$file"
