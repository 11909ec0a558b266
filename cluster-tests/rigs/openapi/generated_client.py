"""Uses a key through the client that check.sh has generated from the OpenAPI description."""

# mypy: disable-error-code="import-not-found"
import os
import ssl
from base64 import b64decode, b64encode

from kes_client import Client, models
from kes_client.api.encryption import decrypt, encrypt
from kes_client.api.keys import create_key, describe_key
from kes_client.api.life_of_a_key import rotate_key

tls = ssl.create_default_context(cafile=os.environ["KES_CA_FILE"])
tls.load_cert_chain("admin.crt", "admin.key")
client = Client(os.environ["KES_SERVER"], verify_ssl=tls, timeout=20)
context = b64encode(b"context").decode()

assert create_key.sync_detailed("generated", client=client).status_code == 200
assert create_key.sync("generated", client=client).message == "key already exists"

request = models.EncryptRequest(plaintext=b64encode(b"hello").decode(), context=context)
ciphertext = encrypt.sync("generated", client=client, body=request).ciphertext
assert rotate_key.sync("generated", client=client).version == 2
assert len(describe_key.sync("generated", client=client, versions=True).versions) == 2

request = models.DecryptRequest(ciphertext=ciphertext, context=context)
assert b64decode(decrypt.sync("generated", client=client, body=request).plaintext) == b"hello"
request.context = ""
assert "not authentic" in decrypt.sync("generated", client=client, body=request).message
print("the generated client has created a key, encrypted and decrypted")
