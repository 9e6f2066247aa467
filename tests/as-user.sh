#!/usr/bin/env bash
# as-user.sh PROGRAM [ARGUMENT...]: a runner for cargo. Runs a test program that root has built as an ordinary user would: in the
# user's own copy of the source, with Ubuntu's umask, and without nginx. For other users than root, it only starts the program.
set -euo pipefail
[ "$(id -u)" = 0 ] || exec "$@"
source=$(realpath "$(dirname "$0")/..")
user=54321
as_user=(setpriv --reuid "$user" --regid "$user" --clear-groups)

if [ -z "${AS_USER_HOME-}" ]; then
    AS_USER_HOME=$(mktemp -d /var/tmp/as-user.XXXXXX)
    export AS_USER_HOME
    trap 'rm -rf "$AS_USER_HOME"' EXIT
    unshare --mount "$0" "$@"
    exit
fi

# replace DIRECTORY COPY: shows the copy at the directory's path, which is compiled into the tests.
replace() {
    local parent=$1 closed=
    while parent=$(dirname "$parent") && ! "${as_user[@]}" test -x "$parent"; do
        closed=$parent
    done

    if [ -e "$closed" ]; then mount -t tmpfs -o mode=755 tmpfs "$closed"; fi
    mkdir -p "$1"
    mount --bind "$2" "$1"
}

umask 022
home=$AS_USER_HOME
mkdir "$home"/{source,tmp}
tar -C "$source" --anchored --exclude ./.git --exclude ./target --exclude-caches-all -c . | tar -C "$home/source" -x
cp "$1" "$home/test"
chown -R "$user:$user" "$home"

replace "$source" "$home/source"
# CARGO_TARGET_TMPDIR. Doctests have none.
if [[ $1 = */debug/build/* ]]; then replace "${1%/debug/build/*}/tmp" "$home/tmp"; fi
[ -L /usr/sbin ] || mount -t tmpfs -o mode=755 tmpfs /usr/sbin

cd "$PWD"
umask 002
exec "${as_user[@]}" env -u TMPDIR HOME="$home" PATH=/usr/bin:/bin "$home/test" "${@:2}"
