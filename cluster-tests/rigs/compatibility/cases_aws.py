"""Cases for the AWS KMS API."""

from bodies import PLAINTEXT, Body, variants
from client import Client

ALGORITHM = "SYMMETRIC_DEFAULT"
ARN_PREFIX = "arn:aws:kms:eu-west-2:111122223333:key/"
TAGS = [{"TagKey": "team", "TagValue": "a"}]


def encryption(client: Client) -> None:
    client.kes("PUT /v1/key/create/aws")
    ids, context = ("alias/aws", f"{ARN_PREFIX}aws"), {"bucket": "a"}
    common: Body = {"GrantTokens": ([], ["token"]), "DryRun": False}
    plaintext: Body = {"KeyId": "aws", "Plaintext": PLAINTEXT}
    for body in variants(plaintext, KeyId=ids, EncryptionContext=context, EncryptionAlgorithm=ALGORITHM, **common):
        client.aws("Encrypt", body)
    for operation in ("GenerateDataKey", "GenerateDataKeyWithoutPlaintext"):
        client.aws(operation, {"KeyId": "aws", "NumberOfBytes": 64})
        for body in variants({"KeyId": "aws", "KeySpec": "AES_256"}, KeyId=ids, KeySpec="AES_128", EncryptionContext=context, **common):
            client.aws(operation, body)
    blob: Body = {"CiphertextBlob": client.aws("Encrypt", plaintext).get("CiphertextBlob")}
    for body in variants(blob, KeyId=("aws", *ids), EncryptionContext={}, EncryptionAlgorithm=ALGORITHM, Recipient=(), **common):
        client.aws("Decrypt", body)
    for body in variants(
        blob | {"DestinationKeyId": "aws"},
        SourceKeyId=ids,
        SourceEncryptionContext={},
        SourceEncryptionAlgorithm=ALGORITHM,
        DestinationEncryptionContext=context,
        DestinationEncryptionAlgorithm=ALGORITHM,
        **common,
    ):
        client.aws("ReEncrypt", body)


def keys(client: Client) -> None:
    for body in variants(
        {},
        Description=("text", ""),
        Tags=(TAGS, []),
        KeySpec=ALGORITHM,
        CustomerMasterKeySpec=ALGORITHM,
        KeyUsage="ENCRYPT_DECRYPT",
        Origin="AWS_KMS",
        MultiRegion=False,
        Policy="{}",
        BypassPolicyLockoutSafetyCheck=False,
    ):
        client.aws("CreateKey", body)
    for body in variants({}, Limit=(1, 1000), Marker="aws"):
        client.aws("ListKeys", body)
        client.aws("ListAliases", body)
    client.kes("PUT /v1/key/create/managed")
    for body in variants({"KeyId": "managed"}, KeyId=("alias/managed", f"{ARN_PREFIX}managed")):
        for operation in ("DisableKey", "DescribeKey", "EnableKey", "RotateKeyOnDemand", "DisableKeyRotation"):
            client.aws(operation, body)
    for body in variants({"KeyId": "managed"}, RotationPeriodInDays=(90, 1)):
        client.aws("EnableKeyRotation", body)
        client.aws("GetKeyRotationStatus", body)
    client.aws("ListKeyRotations", {"KeyId": "managed"})
    client.aws("GenerateRandom", {"NumberOfBytes": 32})
    for number, body in enumerate(variants({}, PendingWindowInDays=(7, 30))):
        client.kes(f"PUT /v1/key/create/deleted-{number}")
        for operation in ("ScheduleKeyDeletion", "DescribeKey", "CancelKeyDeletion"):
            client.aws(operation, {"KeyId": f"deleted-{number}"} | body)
    client.aws("Encrypt", {"KeyId": "deleted-0", "Plaintext": PLAINTEXT}, " after CancelKeyDeletion")


def attributes(client: Client) -> None:
    client.kes("PUT /v1/key/create/tagged")
    client.kes("PUT /v1/key/create/target")
    for body in variants({"KeyId": "tagged"}, Limit=10):
        client.aws("UpdateKeyDescription", body | {"Description": "text"})
        client.aws("TagResource", body | {"Tags": TAGS})
        for operation in ("DescribeKey", "ListResourceTags", "ListAliases", "ListGrants", "ListKeyPolicies"):
            client.aws(operation, body)
        client.aws("UntagResource", body | {"TagKeys": ["team"]})
    for body in variants({"KeyId": "tagged"}, PolicyName="default"):
        client.aws("GetKeyPolicy", body)
    for body in variants({"AliasName": "alias/readable"}):
        client.aws("CreateAlias", body | {"TargetKeyId": "tagged"})
        client.aws("UpdateAlias", body | {"TargetKeyId": "target"})
        client.aws("Encrypt", {"KeyId": "alias/readable", "Plaintext": PLAINTEXT})
        client.aws("DeleteAlias", body)
