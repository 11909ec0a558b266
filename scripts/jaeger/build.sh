#!/usr/bin/env bash
# Builds the Jaeger that scripts/jaeger.sh runs, of the version in docker-compose.yml, from its Go module, and prints
# where the program is: scripts/jaeger/build.sh
#
# Left out is what its default configuration does not use, and the client of Elasticsearch: 6 minutes of processor time
# in place of more than 20.
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../isolate.sh" --caches bash "$0" "$@"
cd "$(dirname "$0")/../.."
here=$PWD/scripts/jaeger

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
