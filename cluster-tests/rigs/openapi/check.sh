#!/usr/bin/env bash
# Checks what application developers start from, against a real server: the OpenAPI description with a public validator
# and a generated client, the example of use/applications.md, and the same in curl and Go. Needs curl, jq, gpg and Go.
#
#     cluster-tests/rigs/openapi/check.sh KES
set -euo pipefail
kes=$(realpath "${1:?usage: cluster-tests/rigs/openapi/check.sh KES}")
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/openapi/install.sh
[ -n "${KES_ISOLATED:-}" ] || exec scripts/testing/isolate.sh --loopback --caches cluster-tests/rigs/openapi/check.sh "$kes"
. cluster-tests/rigs/common/manual-blocks.sh
. cluster-tests/rigs/common/workspace.sh

page=$PWD/src/docs/use/applications.md
export GNUPGHOME=$work PATH=$work/bin:$api_tools/bin:$PATH
unset MINIO_KES_SERVER MINIO_KES_API_KEY
release_files() { gpgconf --kill gpg-agent; }
cd "$work"
mkdir bin
ln -s "$kes" bin/kes

cat "$checkout/cluster-tests/rigs/openapi/requirements.txt"
openapi-spec-validator --schema 3.1 "$checkout/proto/openapi/kes.json"
# The hooks would only format the code. The generator knows neither text requests nor JSON lines, so it gets them as bytes.
cat >generator.yml <<'END'
post_hooks: []
content_type_overrides:
  text/plain: application/octet-stream
  application/x-ndjson: application/octet-stream
END
openapi-python-client generate --fail-on-warning --path "$checkout/proto/openapi/kes.json" --config generator.yml \
    --meta none --output-path kes_client

port=$((20000 + $$ % 1000 * 10))
kes init --port "$port" >/dev/null
kes server --config kes-cluster/node1/config.yml >server.log 2>&1 &
# shellcheck source=/dev/null
. kes-cluster/admin.env
kes status --wait >/dev/null
kes cluster upgrade >/dev/null
kes identity cert --key admin.key --cert admin.crt >/dev/null
PYTHONPATH=$work python -B "$checkout/cluster-tests/rigs/openapi/generated_client.py"

commands "$page" 'Get credentials' sh 1 | bash -e >/dev/null
commands "$page" 'Get credentials' sh 2 >settings.sh
cp "$checkout"/cluster-tests/rigs/openapi/example.{sh,go} .
commands "$page" Python python >example.py
[ -z "$(gofmt -l example.go)" ] || fail "the example in Go is not formatted"
go build -o example example.go
echo 'Total: 100 EUR' >invoice.txt

# Runs a command with the application's settings only. UNREACHABLE is put in front of its list of servers.
as_application() { # UNREACHABLE COMMAND...
    # shellcheck disable=SC2016 # The inner shell expands the variables.
    env -u KES_SERVER -u KES_API_KEY -u KES_CA_FILE bash -ec '. ./settings.sh; KES_SERVER=$1$KES_SERVER; "${@:2}"' - "$@"
}
works() { # NAME UNREACHABLE COMMAND...
    as_application "${@:2}" | cmp - invoice.txt || fail "the example in $1"
    echo "the example in $1 has encrypted and decrypted"
}
works curl '' bash -e -o pipefail example.sh
works Python "https://127.0.0.1:$((port + 5))," python example.py
works Go "https://127.0.0.1:$((port + 5))," ./example

kes access revoke my-app >/dev/null
for example in 'bash -e -o pipefail example.sh' 'python example.py' ./example; do
    # shellcheck disable=SC2086 # The example is a command with arguments.
    if output=$(as_application '' $example 2>&1) || [[ $output != *403* ]]; then
        fail "$example does not report that its access has ended: $output"
    fi
done
