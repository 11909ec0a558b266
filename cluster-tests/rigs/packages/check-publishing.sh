#!/usr/bin/env bash
# Signs, verifies and publishes a copy of a release: cluster-tests/rigs/packages/check-publishing.sh FOLDER
#
# Uses a throw-away key, a registry on its own loopback network, a local tap, and placeholders for macOS and Windows. FOLDER must
# include amd64. Needs Go (or the path of Helm in HELM), and the Debian packages docker-registry, minisign, ruby and skopeo.
set -euo pipefail
built=$(realpath "${1:?usage: $0 FOLDER}")
cd "$(dirname "$0")/../../.."
HELM=${HELM:-$(scripts/helm/build.sh)}
export HELM
[ -n "${KES_ISOLATED:-}" ] || exec scripts/testing/isolate.sh --loopback cluster-tests/rigs/packages/check-publishing.sh "$built"
. scripts/release/common.sh
. cluster-tests/rigs/common/checks.sh
. cluster-tests/rigs/common/manual-blocks.sh

work=$(mktemp -d) registry=''
trap '[ -z "$registry" ] || kill "$registry"; rm -rf "$work"' EXIT
dist=$work/dist archive=keswick-$version-linux-amd64.tar.gz
cp -r "$built" "$dist"
rm -f "$dist/$macos_name.tar.gz" "$dist/$windows_name.zip"

step "tags"
scripts/release/check-tag.sh "v$version"
rejects "must have the form" scripts/release/check-tag.sh "$version"
rejects "in Cargo.toml" scripts/release/check-tag.sh v0.0.0
for field in version appVersion; do
    cp -r --parents Cargo.toml scripts/release scripts/helm "$work"
    sed -i "s/^$field: .*/$field: 0.0.0/" "$work/scripts/helm/keswick/Chart.yaml"
    rejects "'$field' in .*Chart.yaml" "$work/scripts/release/check-tag.sh" "v$version"
done

step "signature"
export MINISIGN_PASSWORD=throw-away
printf '%s\n' "$MINISIGN_PASSWORD"{,} | minisign -G -p "$work/key.pub" -s "$work/key" >/dev/null
minisign -G -W -p "$work/other.pub" -s "$work/other" >/dev/null
MINISIGN_SECRET_KEY=$(cat "$work/key") MINISIGN_PUBLIC_KEY=$(tail -1 "$work/key.pub")
export MINISIGN_SECRET_KEY MINISIGN_PUBLIC_KEY
sign() { scripts/release/sign.sh "$dist"; }
rejects "on a Mac" scripts/release/macos.sh "$dist"
rejects "lacks $macos_name" sign
echo placeholder >"$dist/$macos_name.tar.gz"
rejects "lacks $windows_name" sign
echo placeholder >"$dist/$windows_name.zip"
MINISIGN_SECRET_KEY='' rejects "MINISIGN_SECRET_KEY is not set" sign
MINISIGN_PASSWORD=wrong rejects "can't sign" sign
MINISIGN_SECRET_KEY=$(cat "$work/other") rejects "no valid signature" sign
echo >>"$dist/$archive"
rejects "differ from those" sign
cp "$built/$archive" "$dist"
sign

step "the manual's verification of one file"
verification=$(commands src/docs/start/installation.md "Verify a download")
verify() { (cd "$work/$file" && PUBLIC_KEY=$MINISIGN_PUBLIC_KEY bash -c "$verification"); }
for file in "$archive" "$macos_name.tar.gz" "$windows_name.zip"; do
    mkdir "$work/$file"
    cp "$dist"/SHA256SUMS* "$work/$file"
    rejects "no file was verified" verify
    cp "$dist/$file" "$work/$file"
    prints "^$file: OK" verify
    echo >>"$work/$file/$file"
    rejects "^$file: FAILED" verify
    (cd "$work/$file" && sha256sum "$file" >SHA256SUMS)
    rejects "Signature verification failed" verify
done

step "a registry and a tap"
export REGISTRY=127.0.0.1:15000 REGISTRY_USER=user REGISTRY_PASSWORD=throw-away SSL_CERT_FILE=$work/registry.crt \
    GITHUB_SERVER_URL=file://$work GITHUB_REPOSITORY=Owner/Name HOMEBREW_TAP=tap
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=registry -addext subjectAltName=IP:127.0.0.1 \
    -keyout "$work/registry.key" -out "$SSL_CERT_FILE" 2>/dev/null
# The registry accepts only bcrypt hashes.
perl -le 'print "$ENV{REGISTRY_USER}:", crypt $ENV{REGISTRY_PASSWORD}, q($2b$04$) . "." x 22' >"$work/passwords"
cat >"$work/registry.yml" <<END
version: 0.1
storage: { filesystem: { rootdirectory: $work/registry } }
auth: { htpasswd: { realm: test, path: $work/passwords } }
http: { addr: "$REGISTRY", tls: { certificate: $SSL_CERT_FILE, key: $work/registry.key } }
END
docker-registry serve "$work/registry.yml" >"$work/registry.log" 2>&1 &
registry=$!
wait_for skopeo login --authfile "$work/auth.json" --username "$REGISTRY_USER" --password "$REGISTRY_PASSWORD" "$REGISTRY"
tap() { git -C "$work/tap" -c user.name=test -c user.email=test@example.org "$@"; }
git init --quiet --initial-branch main "$work/tap"
tap config receive.denyCurrentBranch updateInstead

step "a rejected release pushes nothing"
publish() { scripts/release/publish.sh "v$version" "$dist"; }
REGISTRY=owner rejects "must be a full host name" publish
REGISTRY_PASSWORD=wrong rejects "invalid username/password" publish
HOMEBREW_TAP=missing rejects "does not appear to be a git repository" publish
echo >>"$dist/$archive"
rejects "differ from those that were signed" publish
cp "$built/$archive" "$dist"
minisign -S -s "$work/key" -t "Keswick 0.0.0" -m "$dist/SHA256SUMS" <<<"$MINISIGN_PASSWORD"
rejects "the signature is for 'Keswick 0.0.0'" publish
[ ! -e "$work/registry/docker" ] || fail "the registry is not empty"

step "the published image, chart and formula"
sign
publish
image=$REGISTRY/owner/name:$version formula=$work/tap/Formula/keswick.rb
skopeo inspect --raw --authfile "$work/auth.json" "docker://$image" >"$work/index.json"
skopeo --tmpdir "$work" inspect --raw "oci-archive:$dist/keswick-$version-image.tar" | cmp - "$work/index.json"
HELM_CACHE_HOME=$work/cache prints "image: \"$image\"" "$HELM" template keswick "oci://$REGISTRY/owner/charts/keswick" \
    --version "$version" --kube-version 1.37 --registry-config "$work/auth.json"
ruby -c "$formula"
prints "url \"$GITHUB_SERVER_URL/Owner/Name/releases/download/v$version/$macos_name.tar.gz\"" cat "$formula"
prints "sha256 \"$(grep -F "$macos_name" "$dist/SHA256SUMS" | cut -d ' ' -f 1)\"" cat "$formula"

step "a repetition, and taps with other versions"
prints "already has this formula" publish
for versions in "0.0.1 $version" "1000.0.0 1000.0.0"; do
    read -r before after <<<"$versions"
    sed -i "s/^  version .*/  version \"$before\"/" "$formula"
    tap commit --quiet --all --message "keswick $before"
    publish >/dev/null
    prints "version \"$after\"" cat "$formula"
done
step "passed"
