"""Calls the recorder with the vendors' SDKs. kes is expected to send each of these requests, and no others."""

# The SDKs are not installed where mypy runs.
# mypy: disable-error-code="import-not-found,import-untyped"

import base64
import hashlib
import os

import boto3
from azure.identity import ClientSecretCredential, ManagedIdentityCredential, WorkloadIdentityCredential
from azure.keyvault.keys import KeyClient
from azure.keyvault.keys.crypto import KeyWrapAlgorithm
from azure.keyvault.secrets import ApiVersion, SecretClient
from botocore.config import Config
from google.auth import compute_engine, identity_pool
from google.cloud.kms import KeyManagementServiceClient
from google.cloud.secretmanager import SecretManagerServiceClient
from google.oauth2 import credentials, service_account

from fixtures import AWS_REGION, AZURE_APP_SERVICE, AZURE_APPLICATION, AZURE_RESOURCE, GOOGLE_KEY, GOOGLE_USER, URL

CONTENT = b"content"
GOOGLE_ENDPOINT = {"transport": "rest", "client_options": {"api_endpoint": URL}}
GOOGLE_SCOPES = ["https://www.googleapis.com/auth/cloud-platform"]


def s3() -> None:
    # Like kes, send an MD5 digest instead of the newer checksums.
    config = Config(
        s3={"addressing_style": "path"},
        request_checksum_calculation="when_required",
        response_checksum_validation="when_required",
    )
    client = boto3.client("s3", AWS_REGION, endpoint_url=URL, config=config)
    target = {"Bucket": "backups", "Key": "kes/object"}
    content = {"Body": CONTENT, "ContentMD5": base64.b64encode(hashlib.md5(CONTENT).digest()).decode()}
    client.put_object(**target, **content)
    client.get_object(**target, Range="bytes=0-99")
    list(client.get_paginator("list_objects_v2").paginate(Bucket="backups", Prefix="kes/", Delimiter="/"))
    upload = {**target, "UploadId": client.create_multipart_upload(**target)["UploadId"]}
    part = client.upload_part(**upload, **content, PartNumber=1)
    client.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]})
    client.abort_multipart_upload(**upload)
    client.delete_object(**target)


def aws() -> None:
    secrets = boto3.client("secretsmanager", AWS_REGION, endpoint_url=URL)
    secrets.create_secret(Name="secret", SecretString="text", KmsKeyId="alias/kes")
    secrets.get_secret_value(SecretId="secret")
    list(secrets.get_paginator("list_secrets").paginate(MaxResults=100))
    secrets.delete_secret(SecretId="secret", ForceDeleteWithoutRecovery=True)

    kms = boto3.client("kms", AWS_REGION, endpoint_url=URL)
    kms.encrypt(KeyId="alias/root", Plaintext=CONTENT)
    kms.decrypt(CiphertextBlob=CONTENT)


def google() -> None:
    account = service_account.Credentials.from_service_account_file("service_account.json", scopes=GOOGLE_SCOPES)
    secrets = SecretManagerServiceClient(credentials=account, **GOOGLE_ENDPOINT)
    project, name = "projects/project", "projects/project/secrets/secret"
    secrets.create_secret(parent=project, secret_id="secret", secret={"replication": {"automatic": {}}})
    replication = {"user_managed": {"replicas": [{"location": "europe-west3"}]}}
    secrets.create_secret(parent=project, secret_id="regional", secret={"replication": replication})
    secrets.add_secret_version(parent=name, payload={"data": CONTENT})
    secrets.get_secret(name=name)
    secrets.access_secret_version(name=f"{name}/versions/1")
    list(secrets.list_secrets({"parent": project, "page_size": 1000}))
    secrets.delete_secret(name=name)

    for login in (
        account,
        credentials.Credentials(None, quota_project_id="project", **GOOGLE_USER),
        identity_pool.Credentials.from_file("external_account.json", scopes=GOOGLE_SCOPES),
        compute_engine.Credentials(scopes=GOOGLE_SCOPES, universe_domain="googleapis.com"),
    ):
        kms = KeyManagementServiceClient(credentials=login, **GOOGLE_ENDPOINT)
        kms.encrypt(name=GOOGLE_KEY, plaintext=CONTENT)
        kms.decrypt(name=GOOGLE_KEY, ciphertext=CONTENT)


def azure() -> None:
    authority = {"authority": URL, "disable_instance_discovery": True}
    application = ClientSecretCredential(**AZURE_APPLICATION, **authority)
    options = {"api_version": ApiVersion.V7_5, "verify_challenge_resource": False}
    secrets = SecretClient(URL, application, **options)
    # List first: the SDK gets the authentication challenge with its first request, and kes with a listing.
    list(secrets.list_properties_of_secrets())
    version = secrets.set_secret("secret", "text").properties.version
    list(secrets.list_properties_of_secret_versions("secret"))
    secrets.get_secret("secret", version)
    secrets.update_secret_properties("secret", tags={"kes-deletion-requested": "1"})
    secrets.begin_delete_secret("secret")
    secrets.get_deleted_secret("secret")
    secrets.purge_deleted_secret("secret")

    keys = KeyClient(URL, application, **options)
    key = keys.get_cryptography_client("root", key_version=keys.get_key("root").properties.version)
    key.wrap_key(KeyWrapAlgorithm.rsa_oaep_256, CONTENT)
    key.unwrap_key(KeyWrapAlgorithm.rsa_oaep_256, CONTENT)

    scope = f"{AZURE_RESOURCE}/.default"
    workload = WorkloadIdentityCredential(tenant_id="tenant", client_id="client", token_file_path="federated-token", **authority)
    workload.get_token(scope)
    ManagedIdentityCredential(client_id="client").get_token(scope)
    os.environ.update(AZURE_APP_SERVICE)
    ManagedIdentityCredential().get_token(scope)


if __name__ == "__main__":
    s3()
    aws()
    google()
    azure()
