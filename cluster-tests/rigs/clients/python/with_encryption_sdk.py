# mypy: ignore-errors
"""Encrypts messages with the KMS keyrings of the AWS Encryption SDK."""
import os

import aws_encryption_sdk
import boto3
import command
from aws_cryptographic_material_providers.mpl import AwsCryptographicMaterialProviders, models
from aws_cryptographic_material_providers.mpl.config import MaterialProvidersConfig
from aws_cryptographic_material_providers.mpl.references import IKeyring
from aws_encryption_sdk.exceptions import AWSEncryptionSDKClientError

CONTEXT = {"team": "shop"}
kms = boto3.client("kms", endpoint_url=os.environ["AWS_ENDPOINT_URL_KMS"])
providers = AwsCryptographicMaterialProviders(MaterialProvidersConfig())
sdk = aws_encryption_sdk.EncryptionSDKClient()


def keyring(arn: str) -> IKeyring:
    return providers.create_aws_kms_keyring(models.CreateAwsKmsKeyringInput(kms_key_id=arn, kms_client=kms))


def encrypt(arn: str, plaintext: bytes) -> bytes:
    return sdk.encrypt(source=plaintext, keyring=keyring(arn), encryption_context=CONTEXT)[0]


def decrypt(arn: str, message: bytes) -> bytes:
    return sdk.decrypt(source=message, keyring=keyring(arn), encryption_context=CONTEXT)[0]


def discover(arn: str, message: bytes) -> bytes:
    """Decrypts with a discovery keyring, which knows only the account of the key."""
    account = models.DiscoveryFilter(account_ids=[arn.split(":")[4]], partition="aws")
    settings = models.CreateAwsKmsDiscoveryKeyringInput(kms_client=kms, discovery_filter=account)
    return sdk.decrypt(source=message, keyring=providers.create_aws_kms_discovery_keyring(settings))[0]


try:
    command.run(encrypt, decrypt, discover)
except AWSEncryptionSDKClientError as error:
    # The message of a failed decryption omits the errors that the server has returned.
    error.add_note(repr(getattr(error.args[0], "list", [])))
    raise
