"""Runs the servers and commands that make kes send each of its requests to the recorder."""

import json
import re
import secrets
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPSConnection
from pathlib import Path

import fixtures
from fixtures import CLUSTER_PORT, KES_PORT, TIMEOUT, URL
from processes import Process, cluster_section, wait_for
from recorder import Recorder

AWS = {"endpoint": URL, "region": fixtures.AWS_REGION}
GOOGLE = {"endpoint": URL, "project_id": "project"}
AZURE = {"endpoint": URL, "credentials": fixtures.AZURE_APPLICATION}
SERVICE_ACCOUNT = {"GOOGLE_APPLICATION_CREDENTIALS": "service_account.json"}


class Kes:
    """The program under test. Creates its root key and certificates, of which the recorder shares the server's."""

    def __init__(self, program: str) -> None:
        self.program = program
        self.environment = fixtures.ENVIRONMENT | {"KES_SERVER": f"https://127.0.0.1:{KES_PORT}"}
        self.run("cluster root-key new --out root.key")
        self.run("identity new --key server.key --cert server.crt --ip 127.0.0.1 server")
        admin = self.run("identity new --key admin.key --cert admin.crt admin").stdout
        self.admin = re.findall(r"[0-9a-f]{64}", admin)[0]
        self.environment |= {"KES_API_KEY": re.findall(r"kes:v1:\S+", admin)[0], "KES_CA_FILE": "server.crt"}

    def attempt(self, command: str, **variables: str) -> subprocess.CompletedProcess[str]:
        """Runs a command that may fail, with additional environment variables."""
        arguments, environment = [self.program, *command.split()], self.environment | variables
        return subprocess.run(arguments, env=environment, input="", capture_output=True, text=True, timeout=TIMEOUT)

    def run(self, command: str, **variables: str) -> subprocess.CompletedProcess[str]:
        result = self.attempt(command, **variables)
        if result.returncode != 0:
            raise RuntimeError(f"kes {command}: {result.stdout}{result.stderr}")
        return result

    def configure(self, settings: dict[str, object]) -> None:
        tls = {"key": "server.key", "cert": "server.crt"}
        common = {"version": "v1", "address": f"127.0.0.1:{KES_PORT}", "admin": {"identity": self.admin}, "tls": tls}
        Path("config.yml").write_text(json.dumps(common | settings))

    @contextmanager
    def server(self, settings: dict[str, object], **variables: str) -> Iterator[None]:
        self.configure(settings)
        process = Process(Path("server.log"))
        process.log.unlink(missing_ok=True)
        process.start_server(self.program, "config.yml", **self.environment | variables)
        try:
            wait_for("the server", lambda: not process.is_running() or self.attempt("key ls").returncode == 0)
            yield
        except Exception:
            print(Path("server.log").read_text()[-2000:], file=sys.stderr)
            raise
        finally:
            process.kill()


def cluster(path: str, **more: object) -> dict[str, object]:
    """Returns the settings of a cluster of one node, whose data directory is `path`."""
    return {"cluster": cluster_section("node", {"node": f"127.0.0.1:{CLUSTER_PORT}"}, path) | more}


def use_keystore(kes: Kes, keystore: dict[str, object], **variables: str) -> None:
    with kes.server({"keystore": keystore}, **variables):
        kes.run("key create my-key")
    # Restart the server, so that it reads the key from the keystore and not from its cache.
    with kes.server({"keystore": keystore}, **variables):
        for command in ("status", "key dek my-key", "key ls", "key rm my-key"):
            kes.run(command)


def keystores(kes: Kes) -> None:
    use_keystore(kes, {"aws": {"secretsmanager": {**AWS, "kmskey": "alias/kes"}}})
    use_keystore(kes, {"gcp": {"secretmanager": GOOGLE}}, **SERVICE_ACCOUNT)
    use_keystore(kes, {"gcp": {"secretmanager": {**GOOGLE, "locations": ["europe-west3"]}}}, **SERVICE_ACCOUNT)
    use_keystore(kes, {"azure": {"keyvault": AZURE}})
    # The recorder has a Google secret without a version, and a deleted Azure secret, which cause further requests.
    with kes.server({"keystore": {"gcp": {"secretmanager": GOOGLE}}}, **SERVICE_ACCOUNT):
        kes.run("key create unfinished")
    with kes.server({"keystore": {"azure": {"keyvault": AZURE}}}):
        kes.attempt("key create recoverable")


def unseal_services(kes: Kes) -> None:
    """Wraps the root key with each service and each kind of login. The command also unwraps the result to verify it."""

    def wrap(service: dict[str, object], **variables: str) -> None:
        kes.configure(cluster("sealed", root_key={"file": "wrapped.key", "unseal": {"cloud": service}}))
        kes.run("cluster root-key wrap --key root.key --config config.yml --out wrapped.key", **variables)
        Path("wrapped.key").unlink()

    wrap({"aws": {**AWS, "key": "alias/root"}})

    google = {"endpoint": URL, "key": fixtures.GOOGLE_KEY}
    for account in ("service_account", "authorized_user", "external_account"):
        wrap({"gcp": google}, GOOGLE_APPLICATION_CREDENTIALS=f"{account}.json")
    wrap({"gcp": google})

    azure = {"endpoint": URL, "key": "root"}
    wrap({"azure": {**azure, "credentials": fixtures.AZURE_APPLICATION}})
    wrap({"azure": azure}, AZURE_TENANT_ID="tenant", AZURE_CLIENT_ID="client", AZURE_FEDERATED_TOKEN_FILE="federated-token")
    wrap({"azure": {**azure, "managed_identity": {"client_id": "client"}}})
    wrap({"azure": azure}, **fixtures.AZURE_APP_SERVICE)


def store_large_policies() -> None:
    """Makes the snapshot larger than 8 MiB, above which kes uses a multipart upload."""
    tls = ssl.create_default_context(cafile="server.crt")
    tls.load_cert_chain("admin.crt", "admin.key")
    with closing(HTTPSConnection("127.0.0.1", KES_PORT, context=tls, timeout=TIMEOUT)) as connection:
        for number in range(600):
            policy = {"allow": [f"/v1/key/create/{secrets.token_hex(40)}" for _ in range(155)]}
            connection.request("POST", f"/v1/policy/write/policy-{number}", json.dumps(policy))
            response = connection.getresponse()
            message = response.read().decode()
            if response.status != 200:
                raise RuntimeError(f"failed to create a policy: {response.status} {message}")


def snapshots(kes: Kes, recorder: Recorder) -> None:
    folder = "s3://backups/kes"
    with kes.server(cluster("original", snapshots={"s3": {**AWS, "url": folder}, "interval": "1s", "keep": 1})):
        kes.run("key create my-key")
        wait_for("the deletion of an old snapshot", lambda: "s3_delete_object" in recorder.recording)
        kes.run(f"cluster snapshot save {folder}/small")
    kes.run(f"cluster snapshot ls --config config.yml {folder}")
    kes.run(f"cluster snapshot show --config config.yml {folder}/small")
    with kes.server(cluster("restored")):
        kes.run(f"cluster snapshot restore {folder}/small")
        store_large_policies()
        kes.run(f"cluster snapshot save {folder}/large")
        # The recorder rejects the parts of this object, so kes aborts the upload.
        kes.attempt(f"cluster snapshot save {folder}/denied")


def send_all(kes: Kes, recorder: Recorder) -> None:
    keystores(kes)
    unseal_services(kes)
    snapshots(kes, recorder)
