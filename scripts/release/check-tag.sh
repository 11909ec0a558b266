#!/usr/bin/env bash
# Checks that a tag names the version of the program and of the chart: scripts/release/check-tag.sh TAG
set -euo pipefail
tag=${1:?usage: $0 TAG}
cd "$(dirname "$0")/../.."
. scripts/release/common.sh

[[ $tag =~ ^v[0-9]+\.[0-9]+\.[0-9]+$ ]] || fail "the tag '$tag' must have the form v1.2.3"
[ "$tag" = "v$version" ] || fail "the tag is $tag, but 'version' in Cargo.toml is $version"
chart=scripts/helm/keswick/Chart.yaml
for field in version appVersion; do
    found=$(sed -n "s/^$field: //p" "$chart")
    [ "$tag" = "v$found" ] || fail "the tag is $tag, but '$field' in $chart is $found"
done
