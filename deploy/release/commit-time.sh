#!/bin/sh
# Prints the time of this source's commit, in seconds since 1970. If nothing names the commit, prints the present time.
set -eu
cd "$(dirname "$0")/../.."
# `git archive` fills in the file. Without --git-dir, git would also find a repository that only encloses this source.
sed -n 2p src/commit.txt | grep -xE '[0-9]+' ||
    git --git-dir=.git log -1 --no-show-signature --format=%ct 2>/dev/null ||
    date +%s
