"""Minimal responses of the cloud services, which let kes and the SDKs continue with their next request.

The name of a function is the name of its operation, and the first matching route responds. Listings begin with an empty
page, so that clients also request a next page. The key services return the plaintext as the ciphertext.
"""

import time
from collections.abc import Callable
from typing import Any

from fixtures import AZURE_RESOURCE, GOOGLE_KEY, URL
from recorder import Condition, Request, Responder, Response, Route

ROUTES: list[Route] = []
# Token of the second page. Its characters need percent-encoding.
NEXT_PAGE = "a+b/c="
TOKEN = {"access_token": "dummy", "token_type": "Bearer", "expires_in": 3600}


def route(template: str, condition: Condition = lambda _: True) -> Callable[[Responder], Responder]:
    def register(respond: Responder) -> Responder:
        ROUTES.append(Route(respond.__name__, template, condition, respond))
        return respond

    return register


def constant(operation: str, template: str, response: Response, condition: Condition = lambda _: True) -> None:
    ROUTES.append(Route(operation, template, condition, lambda _: response))


def has_parameter(name: str) -> Condition:
    return lambda request: name in request.query


def is_anonymous(request: Request) -> bool:
    return "authorization" not in request.headers


def has_target(target: str) -> Condition:
    return lambda request: request.headers.get("x-amz-target") == target


constant("reachability_probe", "GET /", Response(status=404))

# S3

OBJECT = "/backups/kes/{name}"
objects: dict[str, bytes] = {}
uploads: dict[str, bytes] = {}


def xml(root: str, content: str, status: int = 200) -> Response:
    return Response(f"<{root}>{content}</{root}>".encode(), status)


constant("s3_abort_upload", f"DELETE {OBJECT}", Response(status=204), has_parameter("uploadId"))


@route(f"POST {OBJECT}", has_parameter("uploads"))
def s3_create_upload(request: Request) -> Response:
    uploads[request.name] = b""
    return xml("InitiateMultipartUploadResult", "<UploadId>up+load/1=</UploadId>")


@route(f"PUT {OBJECT}", has_parameter("uploadId"))
def s3_upload_part(request: Request) -> Response:
    if request.name == "denied":
        return xml("Error", "<Code>AccessDenied</Code>", 403)
    uploads[request.name] += request.body
    return Response(headers={"ETag": '"1"'})


@route(f"POST {OBJECT}", has_parameter("uploadId"))
def s3_complete_upload(request: Request) -> Response:
    objects[request.name] = uploads.pop(request.name)
    return xml("CompleteMultipartUploadResult", "")


@route(f"PUT {OBJECT}")
def s3_put_object(request: Request) -> Response:
    objects[request.name] = request.body
    return Response()


@route(f"GET {OBJECT}")
def s3_get_object(request: Request) -> Response:
    if request.name not in objects:
        return xml("Error", "<Code>NoSuchKey</Code>", 404)
    content = objects[request.name]
    first, last = map(int, request.headers["range"].removeprefix("bytes=").split("-"))
    last = min(last, len(content) - 1)
    return Response(content[first : last + 1], 206, {"Content-Range": f"bytes {first}-{last}/{len(content)}"})


@route(f"DELETE {OBJECT}")
def s3_delete_object(request: Request) -> Response:
    objects.pop(request.name, None)
    return Response(status=204)


@route("GET /backups")
def s3_list_objects(request: Request) -> Response:
    if "continuation-token" not in request.query:
        token = f"<NextContinuationToken>{NEXT_PAGE}</NextContinuationToken>"
        return xml("ListBucketResult", f"<IsTruncated>true</IsTruncated>{token}")
    now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    entries = "".join(
        f"<Contents><Key>kes/{name}</Key><Size>{len(content)}</Size><LastModified>{now}</LastModified></Contents>"
        for name, content in sorted(objects.items())
        if f"kes/{name}".startswith(request.query["prefix"])
    )
    return xml("ListBucketResult", f"<IsTruncated>false</IsTruncated>{entries}")


# AWS Secrets Manager and KMS

aws_secrets: dict[str, dict[str, Any]] = {}


@route("POST /", has_target("secretsmanager.CreateSecret"))
def aws_create_secret(request: Request) -> Response:
    aws_secrets[request.json()["Name"]] = request.json()
    return Response({})


@route("POST /", has_target("secretsmanager.GetSecretValue"))
def aws_get_secret_value(request: Request) -> Response:
    secret = aws_secrets.get(request.json()["SecretId"])
    return Response(secret) if secret else Response({"__type": "ResourceNotFoundException"}, 400)


@route("POST /", has_target("secretsmanager.DeleteSecret"))
def aws_delete_secret(request: Request) -> Response:
    aws_secrets.pop(request.json()["SecretId"], None)
    return Response({})


@route("POST /", has_target("secretsmanager.ListSecrets"))
def aws_list_secrets(request: Request) -> Response:
    if "NextToken" not in request.json():
        return Response({"SecretList": [], "NextToken": NEXT_PAGE})
    return Response({"SecretList": [{"Name": name} for name in aws_secrets]})


@route("POST /", has_target("TrentService.Encrypt"))
def aws_kms_encrypt(request: Request) -> Response:
    return Response({"CiphertextBlob": request.json()["Plaintext"]})


@route("POST /", has_target("TrentService.Decrypt"))
def aws_kms_decrypt(request: Request) -> Response:
    return Response({"Plaintext": request.json()["CiphertextBlob"]})


# Google

SECRETS = "/v1/projects/project/secrets"
SECRET = SECRETS + "/{name}"
MACHINE_ACCOUNT = "/computeMetadata/v1/instance/service-accounts/default"
# Payload of each secret, or None if the secret has no version.
google_secrets: dict[str, object] = {"unfinished": None}

constant("google_token_for_user", "POST /token", Response(TOKEN))
constant("google_token_exchange", "POST /v1/token", Response(TOKEN))
constant("google_token_for_machine", f"GET {MACHINE_ACCOUNT}/token", Response(TOKEN))
constant("google_machine_account", f"GET {MACHINE_ACCOUNT}", Response({"email": "default", "scopes": []}))
constant(
    "google_token_by_impersonation",
    "POST /v1/projects/-/serviceAccounts/{name}:generateAccessToken",
    Response({"accessToken": "dummy", "expireTime": "2999-01-01T00:00:00Z"}),
)
constant("google_get_secret", f"GET {SECRET}", Response({"createTime": "2020-01-01T00:00:00Z"}))


def google_error(status: int, name: str) -> Response:
    return Response({"error": {"code": status, "status": name, "message": name}}, status)


@route(f"POST {SECRETS}")
def google_create_secret(request: Request) -> Response:
    if request.query["secretId"] in google_secrets:
        return google_error(409, "ALREADY_EXISTS")
    google_secrets[request.query["secretId"]] = None
    return Response({})


@route(f"POST {SECRET}:addVersion")
def google_add_version(request: Request) -> Response:
    google_secrets[request.name] = request.json()["payload"]
    return Response({"name": f"projects/1/secrets/{request.name}/versions/1"})


@route(f"GET {SECRET}/versions/1:access")
def google_access_version(request: Request) -> Response:
    if payload := google_secrets.get(request.name):
        return Response({"name": f"projects/1/secrets/{request.name}/versions/1", "payload": payload})
    return google_error(404, "NOT_FOUND")


@route(f"DELETE {SECRET}")
def google_delete_secret(request: Request) -> Response:
    google_secrets.pop(request.name, None)
    return Response({})


@route(f"GET {SECRETS}")
def google_list_secrets(request: Request) -> Response:
    if not request.query.get("pageToken"):
        return Response({"nextPageToken": NEXT_PAGE})
    return Response({"secrets": [{"name": f"projects/1/secrets/{name}"} for name in google_secrets]})


@route(f"POST /v1/{GOOGLE_KEY}:encrypt")
def google_kms_encrypt(request: Request) -> Response:
    return Response({"ciphertext": request.json()["plaintext"]})


@route(f"POST /v1/{GOOGLE_KEY}:decrypt")
def google_kms_decrypt(request: Request) -> Response:
    return Response({"plaintext": request.json()["ciphertext"]})


# Azure. Every secret and key has the single version `ab12`.

TENANT = f"{URL}/tenant"
KEY_ID = f"{URL}/keys/root/ab12"
CHALLENGE = {"WWW-Authenticate": f'Bearer authorization="{TENANT}", resource="{AZURE_RESOURCE}"'}
MANAGED_TOKEN = {**TOKEN, "expires_on": str(int(time.time()) + 3600), "resource": AZURE_RESOURCE}
OPENID_CONFIGURATION = {
    "issuer": f"{TENANT}/v2.0",
    "authorization_endpoint": f"{TENANT}/oauth2/v2.0/authorize",
    "token_endpoint": f"{TENANT}/oauth2/v2.0/token",
}
SECRET_NOT_FOUND = Response({"error": {"code": "SecretNotFound", "message": "not found"}}, 404)


def azure_secret(name: str) -> dict[str, Any]:
    return {"id": f"{URL}/secrets/{name}/ab12", "attributes": {"enabled": True, "created": 1_600_000_000}}


azure_secrets: dict[str, dict[str, Any]] = {}
azure_deleted = {"recoverable": azure_secret("recoverable")}

constant("azure_challenge", "GET /secrets", Response({}, 401, CHALLENGE), is_anonymous)
constant("azure_challenge_for_keys", "GET /keys/root", Response({}, 401, CHALLENGE), is_anonymous)
constant("azure_openid_configuration", "GET /tenant/v2.0/.well-known/openid-configuration", Response(OPENID_CONFIGURATION))
constant("azure_token_for_application", "POST /tenant/oauth2/v2.0/token", Response(TOKEN))
constant("azure_token_for_machine", "GET /metadata/identity/oauth2/token", Response(MANAGED_TOKEN))
constant("azure_token_for_app_service", "GET /msi/token", Response(MANAGED_TOKEN))
constant("azure_get_key", "GET /keys/root", Response({"key": {"kid": KEY_ID, "kty": "RSA"}}))
# Deny access to the public key, with which the SDK would wrap without a request.
constant("azure_get_key_version", "GET /keys/root/ab12", Response({"error": {"code": "Forbidden"}}, 403))


@route("GET /secrets")
def azure_list_secrets(request: Request) -> Response:
    if "$skiptoken" not in request.query:
        link = f"{URL}/secrets?api-version={request.query['api-version']}&$skiptoken=next&maxresults=25"
        return Response({"value": [], "nextLink": link})
    return Response({"value": [{"id": f"{URL}/secrets/{name}"} for name in azure_secrets]})


@route("PUT /secrets/{name}")
def azure_set_secret(request: Request) -> Response:
    if request.name in azure_deleted:
        cause = {"code": "ObjectIsDeletedButRecoverable"}
        return Response({"error": {"code": "Conflict", "message": "deleted", "innererror": cause}}, 409)
    azure_secrets[request.name] = request.json() | azure_secret(request.name)
    return azure_get_secret(request)


@route("GET /secrets/{name}/versions")
def azure_list_versions(request: Request) -> Response:
    return Response({"value": [azure_secrets[request.name]] if request.name in azure_secrets else []})


@route("GET /secrets/{name}")
@route("GET /secrets/{name}/ab12")
def azure_get_secret(request: Request) -> Response:
    return Response(azure_secrets[request.name]) if request.name in azure_secrets else SECRET_NOT_FOUND


@route("PATCH /secrets/{name}")
@route("PATCH /secrets/{name}/ab12")
def azure_update_secret(request: Request) -> Response:
    if request.name in azure_secrets:
        azure_secrets[request.name]["tags"] = request.json()["tags"]
    return azure_get_secret(request)


@route("DELETE /secrets/{name}")
def azure_delete_secret(request: Request) -> Response:
    if request.name not in azure_secrets:
        return SECRET_NOT_FOUND
    azure_deleted[request.name] = azure_secrets.pop(request.name) | {"deletedDate": int(time.time())}
    return azure_get_deleted_secret(request)


@route("GET /deletedsecrets/{name}")
def azure_get_deleted_secret(request: Request) -> Response:
    return Response(azure_deleted[request.name]) if request.name in azure_deleted else SECRET_NOT_FOUND


@route("DELETE /deletedsecrets/{name}")
def azure_purge_secret(request: Request) -> Response:
    return Response(status=204) if azure_deleted.pop(request.name, None) else SECRET_NOT_FOUND


@route("POST /keys/root/ab12/wrapkey")
def azure_wrap_key(request: Request) -> Response:
    return Response({"kid": KEY_ID, "value": request.json()["value"]})


@route("POST /keys/root/ab12/unwrapkey")
def azure_unwrap_key(request: Request) -> Response:
    return azure_wrap_key(request)
