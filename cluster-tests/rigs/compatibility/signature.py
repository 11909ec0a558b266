"""Signs AWS KMS requests with Signature Version 4."""

import hashlib
import hmac
import time


def signed_headers(host: str, operation: str, body: bytes, access_key: str, secret: str) -> dict[str, str]:
    now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    # The signature requires the headers in alphabetical order.
    headers = {
        "content-type": "application/x-amz-json-1.1",
        "host": host,
        "x-amz-date": now,
        "x-amz-target": f"TrentService.{operation}",
    }
    names, scope = ";".join(headers), f"{now[:8]}/us-east-1/kms/aws4_request"
    lines = [f"{name}:{value}" for name, value in headers.items()]
    request = "\n".join(["POST", "/", "", *lines, "", names, hashlib.sha256(body).hexdigest()])
    message = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256(request.encode()).hexdigest()])
    digest = f"AWS4{secret}".encode()
    for part in [*scope.split("/"), message]:
        digest = hmac.digest(digest, part.encode(), "sha256")
    authorization = f"AWS4-HMAC-SHA256 Credential={access_key}/{scope}, SignedHeaders={names}, Signature={digest.hex()}"
    return headers | {"authorization": authorization}
