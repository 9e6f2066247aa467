#!/usr/bin/env bash
# publish.sh TAG: attaches the signed files of target/dist to GitHub's release of this tag, with notes that say how to install them.
# It needs the program gh, and the variables of GitHub Actions.
set -euo pipefail
cd "$(dirname "$0")/../../target/dist"
tag=${1:?usage: publish.sh TAG}
version=${tag#v} home=${GITHUB_SERVER_URL:?}/${GITHUB_REPOSITORY:?}
url=$home/releases/download/$tag
files=(haclusterd* SHA256SUMS SHA256SUMS.asc key.asc sbom.cdx.json THIRD-PARTY-NOTICES.txt)

notes=$(cat <<TEXT
The [changelog]($home/blob/$tag/CHANGELOG.md) says what has changed, and what to do before an upgrade. Run these commands as root.

Debian and Ubuntu:

    deb=haclusterd_${version}_\$(dpkg --print-architecture).deb
    curl -fsSLO $url/\$deb
    apt-get install ./\$deb

Red Hat family:

    rpm --import $url/key.asc
    dnf install --setopt=localpkg_gpgcheck=1 $url/haclusterd-$version.\$(uname -m).rpm

Any other Linux, such as Alpine:

    curl -fsSLO $url/haclusterd-$version-\$(uname -m)-static
    install haclusterd-$version-\$(uname -m)-static /usr/sbin/haclusterd

The manual explains how to [verify a download]($home/blob/$tag/docs/guide/install.md#verify-a-download), and how to
[create a cluster]($home/blob/$tag/docs/guide/getting-started.md).
TEXT
)

# The release already exists if it was made on GitHub's website, or by an earlier run.
if written=$(gh release view "$tag" --json body --jq .body 2>/dev/null); then
    gh release upload "$tag" --clobber "${files[@]}"
    [[ $written = *"$url/"* ]] || gh release edit "$tag" --notes "$written"$'\n\n'"$notes"
else
    gh release create "$tag" --verify-tag --title "haclusterd $version" --notes "$notes" "${files[@]}"
fi
