"""Harmless differences between the requests of kes and of the SDKs. The suite fails if one of them no longer occurs."""

# Each entry has the operations, the client that alone sends the traits, and the traits. `*` is a wildcard.
ALLOWED: list[tuple[str, str, list[str]]] = [
    # Defaults of the HTTP libraries.
    ("*", "SDK", ["header accept-encoding", "header connection", "header expect"]),
    ("aws_*", "kes", ["header accept"]),
    ("s3_*", "kes", ["header accept"]),
    # A GET or DELETE request has no body to describe.
    ("*", "SDK", ["needless header content-length", "needless header content-type=application/json"]),
    # Telemetry and request IDs.
    ("*", "SDK", ["header amz-sdk-*", "header x-goog-api-client", "header x-client-*", "header *client-request-id"]),
    # kes checks that a keystore is reachable, and accepts an error response.
    ("reachability_probe", "kes", ["the operation"]),
    # Detects Keswick clusters that unseal each other. AWS requires no signature for a header without the prefix `x-amz-`.
    ("aws_kms_*", "kes", ["header kes-required-root-keys"]),
    # Only object names with characters that XML can't represent need the encoding.
    ("s3_list_objects", "SDK", ["query encoding-type"]),
    # The SDK requests enums as numbers, and repeats the resource name of the path in the routing header of gRPC.
    ("google_*", "SDK", ["query $alt", "header x-goog-request-params"]),
    # kes requests only the names. An empty token selects the first page.
    ("google_list_secrets", "kes", ["query fields", "query pageToken="]),
    # Either scope permits the impersonation of a service account.
    ("google_token_exchange", "SDK", ["form field scope=https://www.googleapis.com/auth/iam"]),
    ("google_token_exchange", "kes", ["form field scope=https://www.googleapis.com/auth/cloud-platform"]),
    # The SDK sends the default values: no delegates, and one hour.
    ("google_token_by_impersonation", "SDK", ["body.delegates: NoneType", "body.lifetime: str"]),
    # kes doesn't need the email address of the account, the discovery of the token URL, or the public key.
    ("google_machine_account", "SDK", ["the operation"]),
    ("azure_openid_configuration", "SDK", ["the operation"]),
    ("azure_get_key_version", "SDK", ["the operation"]),
    # kes always gets the authentication challenge with a short listing of secrets.
    ("azure_challenge", "kes", ["query maxresults"]),
    ("azure_challenge_for_keys", "SDK", ["the operation"]),
    # Optional features of the SDK: continuous access evaluation, account details and throttling.
    ("azure_token_for_application", "SDK", ["form field claims", "form field client_info", "header x-ms-lib-capability"]),
    # App Service requires only `X-IDENTITY-HEADER`.
    ("azure_token_for_app_service", "SDK", ["header metadata=true"]),
]
