#!/usr/bin/env bash
# Pushes the image, the chart and the Homebrew formula of a signed release: scripts/release/publish.sh TAG FOLDER
#
# Run it in a checkout of TAG. It can be repeated after a failure. Needs minisign, skopeo, Go (or the path of Helm in HELM),
# Git credentials for the tap, and the variables that scripts/README.md describes.
set -euo pipefail
dist=$(realpath "${2:?usage: $0 TAG FOLDER}")
tag=$1
cd "$(dirname "$0")/../.."
. scripts/release/common.sh

require_variables MINISIGN_PUBLIC_KEY REGISTRY REGISTRY_USER REGISTRY_PASSWORD HOMEBREW_TAP GITHUB_SERVER_URL GITHUB_REPOSITORY
# skopeo would treat a name without a dot or a port as an account of its default registry.
[[ $REGISTRY == *[.:]* && $REGISTRY != */* ]] || fail "REGISTRY must be a full host name or HOST:PORT, but is '$REGISTRY'"
scripts/release/check-tag.sh "$tag"
verify_release "$dist"

# Registries accept only names in lower case.
image=$REGISTRY/${GITHUB_REPOSITORY,,}
homepage=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY
helm=${HELM:-$(scripts/helm/build.sh)}
work=$(mktemp -d)
trap 'scripts/testing/isolate.sh rm -rf "$work"' EXIT

step "access to the registry and the tap"
export REGISTRY_AUTH_FILE=$work/auth.json HELM_REGISTRY_CONFIG=$work/auth.json
printf %s "$REGISTRY_PASSWORD" | skopeo login --username "$REGISTRY_USER" --password-stdin "$REGISTRY"
git clone --quiet --depth 1 "$GITHUB_SERVER_URL/$HOMEBREW_TAP" "$work/tap"

step "image"
skopeo --tmpdir "$work" copy --all --preserve-digests "oci-archive:$dist/keswick-$version-image.tar" "docker://$image:$version"

step "chart"
cp -r scripts/helm/keswick "$work/chart"
sed -i "s|^  repository: keswick\$|  repository: $image|" "$work/chart/values.yaml"
grep -qxF "  repository: $image" "$work/chart/values.yaml" || fail "can't find 'image.repository' in the values of the chart"
"$helm" package "$work/chart" --destination "$work"
"$helm" push "$work/keswick-$version.tgz" "oci://${image%/*}/charts"

step "Homebrew formula"
formula=$work/tap/Formula/keswick.rb
if [ -f "$formula" ]; then
    newest=$({ echo "$version" && sed -n 's/^  version "\(.*\)"/\1/p' "$formula"; } | sort -V | tail -1)
    [ "$newest" = "$version" ] || { echo "the tap keeps its newer version $newest" && exit; }
fi
checksum=$(sha256sum <"$dist/$macos_name.tar.gz")
mkdir -p "${formula%/*}"
cat >"$formula" <<END
class Keswick < Formula
  desc "Key management server that speaks the KES API, and its command-line client"
  homepage "$homepage"
  url "$homepage/releases/download/$tag/$macos_name.tar.gz"
  version "$version"
  sha256 "${checksum%% *}"
  license "Apache-2.0"

  depends_on arch: :arm64
  depends_on :macos

  def install
    bin.install "kes"
    man1.install Dir["man/*"]
    doc.install Dir["doc/*"]
    pkgshare.install "read-snapshot.py"
    bash_completion.install "completions/kes.bash" => "kes"
    zsh_completion.install "completions/_kes"
    fish_completion.install "completions/kes.fish"
  end

  test do
    assert_match version.to_s, shell_output("#{bin}/kes --version")
  end
end
END
git -C "$work/tap" add Formula/keswick.rb
if git -C "$work/tap" diff --cached --quiet; then
    echo "the tap already has this formula"
else
    git -C "$work/tap" -c "user.name=$(git log -1 --format=%an)" -c "user.email=$(git log -1 --format=%ae)" \
        commit --quiet --message "keswick $version"
    git -C "$work/tap" push origin HEAD
fi
