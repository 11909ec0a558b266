"""Endpoints and dummy credentials that kes and the SDKs share. All files are in the working directory."""

import json
import subprocess
from pathlib import Path

# Limit of each wait in seconds. It is long because a busy machine is slow.
TIMEOUT = 120

# The suite has its own network, so all ports are free.
HTTPS_PORT, HTTP_PORT, KES_PORT, CLUSTER_PORT = range(20000, 20004)
URL = f"https://127.0.0.1:{HTTPS_PORT}"
METADATA_HOST = f"127.0.0.1:{HTTP_PORT}"
AWS_REGION = "eu-central-1"

# Complete environment of each client, so that no client finds the caller's credentials or uses a default endpoint.
ENVIRONMENT = {
    "HOME": ".",
    "SSL_CERT_FILE": "server.crt",
    "REQUESTS_CA_BUNDLE": "server.crt",
    "AWS_CA_BUNDLE": "server.crt",
    "AWS_ENDPOINT_URL": URL,
    "AWS_REGION": AWS_REGION,
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_ACCESS_KEY_ID": "AKIDDUMMY",
    "AWS_SECRET_ACCESS_KEY": "dummy",
    "AWS_SESSION_TOKEN": "dummy",
    "GCE_METADATA_HOST": METADATA_HOST,
    "GCE_METADATA_IP": METADATA_HOST,
    "AZURE_AUTHORITY_HOST": URL,
    "AZURE_POD_IDENTITY_AUTHORITY_HOST": f"http://{METADATA_HOST}",
}

GOOGLE_KEY = "projects/project/locations/global/keyRings/ring/cryptoKeys/root"
GOOGLE_USER = {"client_id": "client", "client_secret": "dummy", "refresh_token": "dummy", "token_uri": f"{URL}/token"}
AZURE_RESOURCE = "https://127.0.0.1"
AZURE_APPLICATION = {"tenant_id": "tenant", "client_id": "client", "client_secret": "dummy"}
AZURE_APP_SERVICE = {"IDENTITY_ENDPOINT": f"http://{METADATA_HOST}/msi/token", "IDENTITY_HEADER": "dummy"}


def write_credentials() -> None:
    """Writes a federated token, and the file TYPE.json for each type of Google credentials."""
    Path("federated-token").write_text("dummy")
    private_key = subprocess.run(["openssl", "genpkey", "-algorithm", "RSA"], capture_output=True, text=True, check=True)
    email = "kes@project.iam.gserviceaccount.com"
    service_account = {
        "type": "service_account",
        "client_email": email,
        "private_key_id": "1",
        "private_key": private_key.stdout,
        "token_uri": f"{URL}/token",
    }
    external_account = {
        "type": "external_account",
        "audience": "//iam.googleapis.com/projects/1/locations/global/workloadIdentityPools/pool/providers/provider",
        "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "token_url": f"{URL}/v1/token",
        "service_account_impersonation_url": f"{URL}/v1/projects/-/serviceAccounts/{email}:generateAccessToken",
        "credential_source": {"file": "federated-token"},
    }
    user = {"type": "authorized_user", "quota_project_id": "project", **GOOGLE_USER}
    for account in (service_account, external_account, user):
        Path(f"{account['type']}.json").write_text(json.dumps(account))
