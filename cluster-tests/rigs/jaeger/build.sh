#!/usr/bin/env bash
# Builds Jaeger for cluster-tests/rigs/jaeger/check.sh from its Go module, and prints the path of the binary: cluster-tests/rigs/jaeger/build.sh
# The Jaeger version is taken from docker-compose.yml.
#
# Omits the Elasticsearch client and the components that the default configuration doesn't use. This cuts the build from
# more than 20 minutes of CPU time to 6.
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --caches bash "$0" "$@"
cd "$(dirname "$0")/../../.."
here=$PWD/cluster-tests/rigs/jaeger

# The Go module of Jaeger 2.N has the version 1.(N+63).
minor=$(sed -n 's|.*jaegertracing/jaeger:2\.\([0-9]*\)\..*|\1|p' docker-compose.yml)
folder=$(realpath -m "${CARGO_TARGET_DIR:-target}")/jaeger
jaeger=$folder/jaeger-2.$minor
if [ ! -x "$jaeger" ]; then
    mkdir -p "$folder"
    cd "$folder"
    module=$(go mod download -json "github.com/jaegertracing/jaeger@v1.$((minor + 63)).0" |
        sed -n 's/.*"Dir": "\(.*\)",*$/\1/p')
    rm -rf source
    cp -r "$module" source
    chmod -R u+w source
    cd source
    unused='kafka|prometheusexporter|spanmetrics|sigv4auth|basicauth|pprofextension|tailsampling|attributesprocessor'
    unused="$unused|filterprocessor|otlpexporter|otlphttpexporter"
    sed -i -E "/$unused/d" cmd/jaeger/internal/components.go
    go mod edit -replace "github.com/elastic/go-elasticsearch/v9=$here/no-elasticsearch"
    go build -mod=mod -ldflags='-s -w' -o "$jaeger" ./cmd/jaeger >&2
    cd ..
    rm -rf source
fi
echo "$jaeger"
