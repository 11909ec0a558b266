"""An unseal service, an issuer of JWTs and the Kubernetes provider, all of which are reached by host names."""

import json
import os
from pathlib import Path

from hangs import OWN_NAME
from machines import Service, attempt, shell, succeeds
from processes import wait_for


def start_openbao() -> tuple[str, str]:
    """Starts OpenBao as unseal service and issuer. Returns a node's settings `unseal` and `transit`, and writes the file `jwt`."""
    url = f"https://{OWN_NAME}:8200"
    ca = Path("bao.crt").absolute()
    shell(f"kes identity new --key bao.key --cert bao.crt --dns {OWN_NAME}; kes cluster root-key new --out token.key")
    listener = {"address": "0.0.0.0:8200", "tls_key_file": "bao.key", "tls_cert_file": "bao.crt"}
    Path("bao.json").write_text(json.dumps({"listener": {"tcp": listener}}))

    os.environ.update(BAO_ADDR="http://127.0.0.1:8300", BAO_TOKEN="root")
    Service("bao").run("exec bao server -dev -dev-root-token-id=root -dev-listen-address=127.0.0.1:8300 -config bao.json")
    wait_for("OpenBao", lambda: succeeds("bao secrets list | grep secret/"))

    shell(f"""bao secrets enable transit; bao write -f transit/keys/root
        echo 'path "*" {{ capabilities = ["read", "update"] }}' | bao policy write kes -
        bao auth enable approle; bao write auth/approle/role/kes role_id=kes token_policies=kes
        bao write auth/approle/role/kes/custom-secret-id secret_id=test-secret
        bao write identity/oidc/config issuer={url}; bao write identity/oidc/key/app allowed_client_ids=kms
        bao write identity/oidc/role/app key=app client_id=kms template='{{"team": "shop"}}'
        BAO_TOKEN=$(bao write -field token auth/approle/login role_id=kes secret_id=test-secret)
        bao read -field token identity/oidc/token/app >jwt""")

    vault = {"endpoint": url, "tls": {"ca": str(ca)}, "approle": {"id": "kes", "secret": "test-secret"}, "transit": {"key": "root"}}
    role = {"audience": "kms", "claims": {"team": "shop"}, "policy": "minio"}
    login = {"method": "jwt", "issuer": f"{url}/v1/identity/oidc", "ca": str(ca), "roles": {"app": role}}
    transit = {"enabled": True, "token_secrets": [str(Path("token.key").absolute())], "login": {"jwt": login}}
    return json.dumps({"bao": {"vault": vault}}), json.dumps(transit)


def check_login(url: str) -> None:
    """Checks that the first login at the node with `url` succeeds."""
    client = f"BAO_ADDR={url} BAO_CACERT=kes-cluster/servers.crt BAO_MAX_RETRIES=0 BAO_TOKEN= bao"
    assert shell(f"{client} write -field token auth/jwt/login role=app jwt=@jwt")


def check_provider() -> None:
    """Checks that a new Kubernetes provider passes its first health check within the API server's time limit."""
    Service("provider").run(". kes-cluster/admin.env; exec kes kubernetes-kms --key minio-default --socket kms.sock")
    wait_for("the provider's socket", Path("kms.sock").exists)

    # A gRPC request with an empty message consists of five zeros.
    response = attempt("""head -c 5 /dev/zero | curl -sS --max-time 3 --http2-prior-knowledge --unix-socket kms.sock \
        -H 'content-type: application/grpc' --data-binary @- http://localhost/v2.KeyManagementService/Status | cat -v""")
    assert "^Bok^Z" in response.stdout, response
