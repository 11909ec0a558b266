#!/usr/bin/env bash
# Tests the AWS KMS API with the field-level encryption of MongoDB: PyMongo, pymongocrypt and a real server.
# Usage: cluster-tests/rigs/clients/mongodb.sh KES CLIENTS
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"

mongo() { client python "$here/python/with_pymongo.py" "$1" "$(key_arn "$2")"; }
encrypt() { mongo encrypt "$1" <<<"$secret" >"$2"; }
decrypt() { mongo decrypt "$1" <"$2"; }

mkdir database
daemon mongod "$clients/mongodb/bin/mongod" --dbpath database --bind_ip 127.0.0.1 --port 27017 --nounixsocket
wait_for is_listening 27017

step "tutorial"
"$kes" key create retired orders other
encrypt retired document
decrypts retired document
prints '^1$' mongo rewrap orders <<<"$(key_arn retired)"
"$kes" key rm retired
decrypts orders document
common_steps orders other AccessDeniedException encrypt decrypt
