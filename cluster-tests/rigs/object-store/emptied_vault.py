#!/usr/bin/env python3
"""Restarts MinIO while OpenBao has lost its keys, and checks that it never stores plain text.

Run it as root, through `scripts/testing/isolate.sh --loopback`.
"""

import argparse
from pathlib import Path

from machines import OWN_ADDRESS, Service, shell, succeeds, workspace
from move import start_vault
from processes import wait_for
from store import KES_RULES, Store

URL = f"https://{OWN_ADDRESS}:7373"


def configure() -> None:
    """Writes the files of a single server and of MinIO, as MinIO's documentation for KES does."""
    shell(f"kes identity new --key server.key --cert server.crt --ip {OWN_ADDRESS} server; kes identity new --key minio.key --cert minio.crt minio")
    Path("config.yml").write_text(f"""address: {OWN_ADDRESS}:7373
admin: {{identity: disabled}}
tls: {{key: server.key, cert: server.crt}}
cache: {{expiry: {{any: 1s, unused: 1s}}}}
policy:
  minio: {{allow: {KES_RULES}, identities: [{shell("kes identity of minio.crt").strip()}]}}
{Path("keystore.yml").read_text()}""")
    Path("minio.env").write_text(f"""export MINIO_KMS_KES_ENDPOINT={URL} MINIO_KMS_KES_KEY_NAME=minio-default
export MINIO_KMS_KES_KEY_FILE=minio.key MINIO_KMS_KES_CERT_FILE=minio.crt MINIO_KMS_KES_CAPATH=server.crt""")


def until_status(status: int) -> None:
    request = f"curl -s --cacert server.crt --cert minio.crt --key minio.key -d {{}} {URL}/v1/key/generate/minio-default"
    wait_for(f"status {status}", lambda: succeeds(f"[ $({request} -o response -w %{{http_code}}) = {status} ]"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for program in ("kes", "minio", "mc", "bao"):
        parser.add_argument(program)
    options = parser.parse_args()

    with workspace(kes=options.kes, minio=options.minio, mc=options.mc, vault=options.bao):
        start_vault()
        configure()
        server = Service("server")
        server.run("exec kes server --config config.yml")
        until_status(404)
        store = Store(settings="minio.env")
        store.check()

        print("-- OpenBao loses the key while the server runs", flush=True)
        shell("vault kv get -mount=kv -field=data -format=json kes/minio-default >saved.json; vault kv metadata delete -mount=kv kes/minio-default")
        until_status(503)
        assert not store.restart(), "MinIO has started without its key"

        print("-- the server starts with the empty keystore", flush=True)
        server.kill()
        server.run("exec kes server --config config.yml")
        until_status(503)
        assert not store.restart(), "MinIO has started without its key"

        print("-- OpenBao is restored", flush=True)
        shell("vault kv put -mount=kv kes/minio-default @saved.json")
        until_status(200)
        wait_for("MinIO to stay up", store.start)
        store.check()
    print("an emptied OpenBao gave no plain text")


if __name__ == "__main__":
    main()
