# mypy: ignore-errors
"""Stores documents with an encrypted field in MongoDB. Each document has its own data key."""
import os

import bson
import command
from pymongo import MongoClient
from pymongo.encryption import Algorithm, ClientEncryption

ENDPOINT = os.environ["AWS_ENDPOINT_URL_KMS"].removeprefix("https://")
database = MongoClient("127.0.0.1", 27017).shop
credentials = {"accessKeyId": os.environ["AWS_ACCESS_KEY_ID"], "secretAccessKey": os.environ["AWS_SECRET_ACCESS_KEY"]}
encryption = ClientEncryption(
    {"aws": credentials},
    database.keys.full_name,
    database.client,
    database.codec_options,
    kms_tls_options={"aws": {"tlsCAFile": os.environ["AWS_CA_BUNDLE"]}},
)


def master_key(arn: str) -> dict[str, str]:
    return {"region": os.environ["AWS_REGION"], "key": arn, "endpoint": ENDPOINT}


def encrypt(arn: str, plaintext: bytes) -> bytes:
    """Stores a document, and returns its ID."""
    data_key = encryption.create_data_key("aws", master_key(arn))
    field = encryption.encrypt(plaintext, Algorithm.AEAD_AES_256_CBC_HMAC_SHA_512_Random, data_key)
    return database.cards.insert_one({"number": field}).inserted_id.binary


def decrypt(arn: str, document_id: bytes) -> bytes:
    # The driver uses the endpoint that is stored with the data key. In production, that is a name for all nodes.
    database.keys.update_many({"masterKey.key": arn}, {"$set": {"masterKey.endpoint": ENDPOINT}})
    return encryption.decrypt(database.cards.find_one(bson.ObjectId(document_id))["number"])


def rewrap(arn: str, old_arn: bytes) -> bytes:
    """Moves the data keys of one master key to another, and returns their number."""
    result = encryption.rewrap_many_data_key({"masterKey.key": old_arn.decode().strip()}, "aws", master_key(arn))
    return b"%d" % result.bulk_write_result.modified_count


command.run(encrypt, decrypt, rewrap)
