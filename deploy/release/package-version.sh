#!/bin/sh
# package-version.sh VERSION: prints the version of the packages for a program whose --version is VERSION.
#
#   0.2.0+1a2b3c4 -> 0.2.0-20261229120000~1a2b3c4
#   0.2.0         -> 0.2.0-20261229120000
#
# The number is the time of the commit in UTC, which shallow clones and source archives know too. So dpkg and rpm sort each
# build above all earlier ones, with or without a tag.
#
#   PACKAGE_NUMBER  another number
set -eu
cd "$(dirname "$0")/../.."
version=${1:?usage: package-version.sh VERSION}

number=${PACKAGE_NUMBER:-$(date -u -d "@$(deploy/release/commit-time.sh)" +%Y%m%d%H%M%S)}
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
