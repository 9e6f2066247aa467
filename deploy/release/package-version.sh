#!/bin/sh
# package-version.sh VERSION: prints the version of the packages for a program whose --version is VERSION.
#
#   0.1.0+1a2b3c4 -> 0.1.0-450~1a2b3c4
#   0.1.0         -> 0.1.0-450
#
# 450 is the number of commits. So dpkg and rpm sort each build above all earlier ones, with or without a tag,
# and above 0.1.0-1, the package of a03b87d.
#
#   PACKAGE_NUMBER  the number of commits, for a source without its history
set -eu
cd "$(dirname "$0")/../.."
version=${1:?usage: package-version.sh VERSION}

number=${PACKAGE_NUMBER:-}
if [ -z "$number" ]; then
    # Without --git-dir, git would also find a repository that only encloses this source.
    if [ "$(git --git-dir=.git rev-parse --is-shallow-repository 2>/dev/null)" != false ]; then
        echo "cannot count the commits for the package's version: use a complete clone" \
            "(git fetch --unshallow), or set PACKAGE_NUMBER to their number" >&2
        exit 1
    fi
    number=$(git --git-dir=.git rev-list --count HEAD)
fi
case $number in
    *[!0-9]*)
        echo "PACKAGE_NUMBER: expected a number, got \"$number\"" >&2
        exit 1
        ;;
esac
case $version in
    *+*) echo "${version%+*}-$number~${version#*+}" ;;
    *) echo "$version-$number" ;;
esac
