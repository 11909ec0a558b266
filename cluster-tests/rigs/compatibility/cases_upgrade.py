"""Scenarios in which a released program and its successor take turns on the same data."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from bodies import CONTEXT, NONCE, PLAINTEXT, Body
from cases_aws import ARN_PREFIX
from client import Client
from outcome import Outcome
from recording import Recording, restart
from server import DIRECTORY_KEYSTORE, cluster_node


@dataclass
class Reading:
    """A request that must return a known value, such as the plaintext of an earlier encryption."""

    send: Callable[[str, Body, str], Outcome]
    route: str
    body: Body
    field: tuple[str, ...]
    expected: str

    def check(self, note: str) -> None:
        outcome = self.send(self.route, self.body, note)
        if outcome.ok and outcome.get(*self.field) != self.expected:
            outcome.ok, outcome.body = False, f"with a wrong {self.field[-1]}".encode()


def encrypt(client: Client, key: str) -> Iterator[Reading]:
    """Encrypts in each API, and yields the requests that decrypt the results."""
    extras: list[Body] = [{}, {"context": CONTEXT}]
    for extra in extras:
        text = client.kes(f"PUT /v1/key/encrypt/{key}", {"plaintext": PLAINTEXT} | extra)
        data_key = client.kes(f"PUT /v1/key/generate/{key}", extra)
        for made, plaintext in ((text, PLAINTEXT), (data_key, data_key.get("plaintext"))):
            body = {"ciphertext": made.get("ciphertext")} | extra
            yield Reading(client.kes, f"PUT /v1/key/decrypt/{key}", body, ("plaintext",), plaintext)
    route, body = f"PUT /v1/key/hmac/{key}", {"message": PLAINTEXT}
    yield Reading(client.kes, route, body, ("hmac",), client.kes(route, body).get("hmac"))

    extras += [{"associated_data": CONTEXT}, {"nonce": NONCE}]
    for extra in extras:
        text = client.vault(f"PUT /v1/transit/encrypt/{key}", {"plaintext": PLAINTEXT} | extra)
        data_key = client.vault(f"PUT /v1/transit/datakey/plaintext/{key}", extra)
        for made, plaintext in ((text, PLAINTEXT), (data_key, data_key.get("data", "plaintext"))):
            body = {"ciphertext": made.get("data", "ciphertext")} | extra
            yield Reading(client.vault, f"PUT /v1/transit/decrypt/{key}", body, ("data", "plaintext"), plaintext)

    extras = [{}, {"EncryptionContext": {"b": "ä/<", "a": ""}}, {"KeyId": f"alias/{key}"}, {"KeyId": ARN_PREFIX + key}]
    for extra in extras:
        text = client.aws("Encrypt", {"KeyId": key, "Plaintext": PLAINTEXT} | extra)
        data_key = client.aws("GenerateDataKey", {"KeyId": key, "KeySpec": "AES_256"} | extra)
        for made, plaintext in ((text, PLAINTEXT), (data_key, data_key.get("Plaintext"))):
            body = {"CiphertextBlob": made.get("CiphertextBlob")} | extra
            yield Reading(client.aws, "Decrypt", body, ("Plaintext",), plaintext)
        if "KeyId" not in extra:
            # SeaweedFS compares this ARN with the one that it stored with the object.
            yield Reading(client.aws, "Decrypt", body, ("KeyId",), data_key.get("KeyId"))


def upgrade_and_downgrade(recording: Recording, client: Client) -> None:
    client.kes("PUT /v1/key/create/old")
    client.kes("PUT /v1/key/create/team--aws-secrets-1")
    readings = list(encrypt(client, "old"))

    restart(client, recording.successor)
    client.kes("PUT /v1/key/rotate/old")
    for reading in readings:
        reading.check(" after the upgrade")
    client.command("key rm team--aws-secrets-1", " after the upgrade")
    client.kes("PUT /v1/key/create/new")
    readings = [*encrypt(client, "old"), *encrypt(client, "new")]

    restart(client, recording.program)
    for reading in readings:
        reading.check(" after the downgrade")


def upgraded_cluster(recording: Recording) -> None:
    upgrade_and_downgrade(recording, recording.serve(cluster_node()))


def upgraded_directory(recording: Recording) -> None:
    upgrade_and_downgrade(recording, recording.serve(DIRECTORY_KEYSTORE))
