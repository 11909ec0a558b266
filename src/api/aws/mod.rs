//! The AWS KMS API, implemented with the operations of the KES API, for clients that only support
//! AWS.
//!
//! The request body names the key, and the signature that identifies the client covers the body.
//! The body is therefore read before authorization. After that, the request is handled like a KES
//! request: policies, audit records, metrics and traces see the operation's KES path.
//!
//! A client's access key ID is its identity. Its secret is not stored, but derived as an HMAC with
//! the key `aws_kms.clients_key`. After the secrets are replaced, the old ones work for a while.

mod aliases;
mod arn;
mod blob;
mod call;
mod description;
mod error;
mod keys;
mod signature;
mod signing_keys;

use std::borrow::Cow;

use bytes::Bytes;
use keswick_access::audit::Detail;
use keswick_access::{Access, AuthenticationError, Peer};
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::name::KeyName;
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_crypto::signing_secret::{SecretAge, is_created_by_server, secret_of};
use keswick_keys::{Hmac, HmacWithCreator, KeyError, MacWithCreator};
use keswick_telemetry::metrics::Rejection;
use keswick_wire::aws_kms::{AwsCryptoResponse, AwsRequest};
use keswick_wire::diagnosis::ClientProblemKind;

use self::call::{AwsOperation, OPERATIONS, Target};
use self::signature::{Authorization, SignedRequest};
use crate::context::Api;
use crate::limits::REQUEST_BODY_TIMEOUT;
use crate::message::error::ApiError;
use crate::message::incoming::{Body, BodyReceiver, Client, ReceivedBody, RequestHead};
use crate::message::reply::Reply;
use crate::request::dispatch::{FrontEndOperation, dispatch, log_failure, refuse};
use crate::request::key_problems::report_unrouted;
use crate::request::routed_request::RoutedRequest;
use crate::route::{Operation, Route, index_of};
use crate::route_list::{FrontEnd, ListedRoute};
#[cfg(test)]
pub(crate) use signature::sign_request;

/// Maximum size of a request body without a ciphertext or signature.
const BODY_BYTES_MAX: usize = 64 << 10;

/// The header that names the operation.
const TARGET_HEADER: &str = "x-amz-target";

/// A request whose body has been read.
struct ParsedRequest {
    aws_operation: AwsOperation,
    target: Target,
    /// The raw body, which the signature covers.
    bytes: Bytes,
}

/// Why the signature of a request has identified no client.
enum SignatureFailure {
    /// The client has failed to authenticate.
    Rejected(AuthenticationError),
    /// This server can't derive the secrets, so it can't verify the signature.
    SecretsUnavailable(KeyError),
}

impl From<KeyError> for SignatureFailure {
    fn from(error: KeyError) -> Self {
        Self::SecretsUnavailable(error)
    }
}

/// Returns whether `head` may belong to an AWS KMS request.
pub(crate) fn is_aws_request(api: &Api, head: &RequestHead<'_>) -> bool {
    head.path == "/" && head.method == "POST" && api.routes.load().aws().is_some()
}

/// Describes all operations of the AWS KMS API.
pub(crate) fn listed_routes() -> impl Iterator<Item = ListedRoute> {
    OPERATIONS.iter().map(|(name, aws_operation)| ListedRoute {
        front_end: FrontEnd::Aws,
        method: "POST",
        target: (*name).to_owned(),
        policy_path: aws_operation.policy_path(),
        access: Access::Authorized,
    })
}

/// Rejects a request that has arrived at the port of another API.
pub(crate) fn wrong_port(api: &Api) -> Reply {
    api.metrics.count_rejection(Rejection::Route);
    error::error_reply(&ApiError::WrongPort)
}

/// Responds to an AWS KMS request.
pub(crate) async fn respond(
    api: &Api,
    head: &RequestHead<'_>,
    client: &Client<'_>,
    receiver: &mut impl BodyReceiver,
) -> Reply {
    let ParsedRequest {
        aws_operation,
        target,
        bytes,
    } = match receive_request(api, head, client, receiver).await {
        Ok(parsed) => parsed,
        Err(reply) => return reply,
    };

    // A failure to authenticate is reported below, once the request can get an audit record.
    let signer = authenticate_client(api, head, client, &bytes).await;
    let peer = signing_peer(client, &signer);

    // An operation without a key shares the limits and metrics of a route that needs no keystore.
    let kes_operation = aws_operation
        .key_operation()
        .map_or(Operation::DescribeSelf, Operation::Key);
    let Some(route_index) = index_of(kes_operation) else {
        return error::unknown_operation();
    };

    let (path, alias_error) = kes_path(api, &peer, aws_operation, &target).await;
    let mut request = RoutedRequest::new(api, head, &peer, route_index, Cow::Owned(path));
    if aws_operation.key_operation().is_none() {
        // Unlike the route that it shares, this operation needs a policy.
        request.settings.access = Access::Authorized;
    }

    match signer {
        Err(SignatureFailure::SecretsUnavailable(error)) => {
            return refuse_without_secrets(api, aws_operation, &mut request, error);
        }
        Ok((_, SecretAge::Old)) => {
            request.common.add_detail("aws_secret", Detail::text("old"));
        }
        // `dispatch` refuses a client whose signature was rejected.
        Ok((_, SecretAge::Current)) | Err(SignatureFailure::Rejected(_)) => {}
    }
    if aws_operation == AwsOperation::CreateKey {
        // The new key has a random name, so only a wildcard rule can allow the request.
        request.common.rule_to_suggest = Some("/v1/key/create/*");
    }

    if let Some(error) = alias_error {
        return refuse_without_key(api, aws_operation, &mut request, &target, error);
    }
    // No policy can allow a request without a key. Report an invalid ciphertext to a known
    // client, instead of denying access.
    let is_known = |identity| api.authorizer.is_known_identity(identity);
    if has_foreign_ciphertext(aws_operation, &request) && peer.identity.as_ref().is_ok_and(is_known)
    {
        return refuse_without_key(
            api,
            aws_operation,
            &mut request,
            &target,
            KeyError::NotAuthentic,
        );
    }

    dispatch(
        api,
        aws_operation,
        &mut request,
        &mut ReceivedBody {
            body: Body::Complete(bytes),
            receiver,
        },
    )
    .await
}

/// Reads and parses the body of a request. Returns the error response if the operation is unknown
/// or the body is invalid.
async fn receive_request(
    api: &Api,
    head: &RequestHead<'_>,
    client: &Client<'_>,
    receiver: &mut impl BodyReceiver,
) -> Result<ParsedRequest, Reply> {
    let named_operation = head
        .headers
        .text(TARGET_HEADER)
        .and_then(AwsOperation::from_target);
    let limit = named_operation.map_or(BODY_BYTES_MAX, body_limit);
    let body = receiver.receive(limit, REQUEST_BODY_TIMEOUT).await;
    let Some(named_operation) = named_operation else {
        if let Body::Complete(bytes) = body {
            Box::pin(report(api, head, client, &bytes, "is not supported")).await;
        }
        return Err(error::unknown_operation());
    };

    let bytes = complete_body(head, body).map_err(|error| named_operation.error_reply(&error))?;
    let Ok(fields) = serde_json::from_slice::<AwsRequest>(&bytes) else {
        Box::pin(report(api, head, client, &bytes, "has an invalid body")).await;
        return Err(named_operation.error_reply(&ApiError::InvalidBody));
    };

    // `ListAliases` counts as a separate operation if the body names a key.
    let aws_operation = named_operation.for_request(&fields);
    Ok(ParsedRequest {
        aws_operation,
        target: aws_operation.target(fields),
        bytes,
    })
}

/// Reports the `problem` of a request that has no KES path, if a known client has signed it.
async fn report(
    api: &Api,
    head: &RequestHead<'_>,
    client: &Client<'_>,
    body: &[u8],
    problem: &str,
) {
    let signer = authenticate_client(api, head, client, body).await;
    let target = head.headers.text(TARGET_HEADER).unwrap_or_default();
    let message = format!("the AWS request '{target:.100}' {problem}");
    let peer = signing_peer(client, &signer);
    report_unrouted(api, &peer, ClientProblemKind::InvalidRequest, &message);
}

/// Returns the peer with the identity of `signer`, and remembers a valid identity for the
/// connection of `client`.
fn signing_peer(
    client: &Client<'_>,
    signer: &Result<(Identity, SecretAge), SignatureFailure>,
) -> Peer {
    let identity = match signer {
        Ok((identity, _)) => {
            client.last_token.record_signer(identity);
            Ok(identity.clone())
        }
        Err(SignatureFailure::Rejected(error)) => Err(*error),
        // An unverified signature identifies no client either.
        Err(SignatureFailure::SecretsUnavailable(_)) => Err(AuthenticationError::InvalidSignature),
    };
    Peer {
        ip: client.peer.ip,
        identity,
    }
}

/// Returns the bytes of `body`, or the error for a body that has not arrived completely.
fn complete_body(head: &RequestHead<'_>, body: Body) -> Result<Bytes, ApiError> {
    match body {
        _ if head.may_have_lost(&body) => Err(ApiError::LostBody),
        Body::Complete(bytes) => Ok(bytes),
        Body::TooLarge | Body::Aborted => Err(ApiError::InvalidBody),
        Body::TimedOut => Err(ApiError::BodyTimedOut),
        Body::Overloaded => Err(ApiError::MemoryLimit),
    }
}

/// Returns whether `request` decrypts a ciphertext that names no key, such as a ciphertext of
/// another service.
fn has_foreign_ciphertext(aws_operation: AwsOperation, request: &RoutedRequest<'_>) -> bool {
    let key_name = request.resource();
    matches!(
        aws_operation,
        AwsOperation::Decrypt | AwsOperation::ReEncrypt
    ) && key_name.is_empty()
}

/// Refuses a request whose signature can't be verified, because deriving the secrets has failed
/// with `error`.
fn refuse_without_secrets(
    api: &Api,
    aws_operation: AwsOperation,
    request: &mut RoutedRequest<'_>,
    error: KeyError,
) -> Reply {
    let error = ApiError::NoClientsKey(error);
    api.guard().mark_unidentified(&mut request.common);
    log_failure(api, &request.common, &error);
    refuse(api, aws_operation, request, &error)
}

/// Refuses a request whose `target` leads to no key because of `error`.
fn refuse_without_key(
    api: &Api,
    aws_operation: AwsOperation,
    request: &mut RoutedRequest<'_>,
    target: &Target,
    error: KeyError,
) -> Reply {
    // Without a key, no policy applies. This check only gives the request an audit record.
    let error = match api.guard().check(&mut request.common, Access::Identified) {
        Ok(()) => unresolved_key_error(target, error),
        Err(refusal) => refusal.into(),
    };
    log_failure(api, &request.common, &error);
    refuse(api, aws_operation, request, &error)
}

/// Returns the error for a request whose `target` leads to no key because of `error`.
fn unresolved_key_error(target: &Target, error: KeyError) -> ApiError {
    match target {
        Target::KeyId(id) if error.is_not_found() => {
            ApiError::AliasNotFound(arn::alias_name(id).unwrap_or(id).to_owned())
        }
        _ => error.into(),
    }
}

/// Returns the KES path of a request. If its alias can't be resolved, the path names the alias, and
/// the error says why.
async fn kes_path(
    api: &Api,
    peer: &Peer,
    aws_operation: AwsOperation,
    target: &Target,
) -> (String, Option<KeyError>) {
    let (name, error) = match (target, &peer.identity) {
        (Target::Name(name), _) => (name.into(), None),
        // The request of an unauthenticated client is rejected anyway, so resolve no alias.
        (Target::KeyId(id), Err(_)) => (arn::key_name(id).into(), None),
        (Target::KeyId(id), Ok(client)) => {
            match aliases::resolve_for(api, client, aws_operation, id).await {
                Ok(name) => (name, None),
                Err(error) => (arn::key_name(id).into(), Some(error)),
            }
        }
    };

    ([aws_operation.policy_path(), &name].concat(), error)
}

/// Verifies the request signature, and returns the signer's identity and which of its secrets it
/// has used.
async fn authenticate_client(
    api: &Api,
    head: &RequestHead<'_>,
    connection: &Client<'_>,
    body: &[u8],
) -> Result<(Identity, SecretAge), SignatureFailure> {
    let request = SignedRequest {
        method: head.method,
        path: head.path,
        query: head.query.unwrap_or_default(),
        body,
        header: &|name| match name {
            "host" => head.headers.text(name).or(head.authority),
            name => head.headers.text(name),
        },
    };

    let invalid = Err(SignatureFailure::Rejected(
        AuthenticationError::InvalidSignature,
    ));
    let routes = api.routes.load_full();
    let authorization = (request.header)("authorization").and_then(Authorization::parse);
    let (Some(settings), Some(authorization)) = (routes.aws(), authorization) else {
        return invalid;
    };

    if settings.requires_certificate && !connection.has_certificate() {
        return Err(SignatureFailure::Rejected(
            AuthenticationError::NoCertificate,
        ));
    }
    if !settings.accepts_host((request.header)("host").unwrap_or_default()) {
        return Err(SignatureFailure::Rejected(AuthenticationError::OtherHost));
    }

    let now = Timestamp::now();
    if signature::has_skewed_time(&request, now) {
        return Err(SignatureFailure::Rejected(AuthenticationError::SkewedClock));
    }

    // The configuration can contain values that are not key hashes, such as `disabled` for the
    // admin. Reject them as access key IDs.
    let client = Identity::from(authorization.client);
    if !client.is_key_hash() {
        return invalid;
    }
    let Some(clients_key) = KeyName::parse(&settings.clients_key) else {
        return invalid;
    };

    let secrets = api.keys().aws_secrets(clients_key).await?;
    for age in [SecretAge::Current, SecretAge::Old] {
        let Some(message) = secrets.message_for(&client, age) else {
            continue;
        };

        let (secret, is_trusted) = derive_secret(api, clients_key, &client, message).await?;
        if signature::is_authentic(&request, &authorization, &secret, now) {
            return if is_trusted {
                Ok((client, age))
            } else {
                Err(SignatureFailure::Rejected(
                    AuthenticationError::UntrustedSecret,
                ))
            };
        }
    }

    // If this server could not look for newer secrets, the client may have signed with one. Return
    // the keystore's error then, because clients don't retry after a wrong signature.
    secrets.check_confirmed()?;
    invalid
}

/// Derives a secret of `client` from the HMAC input `message`. Also returns whether the secret can
/// be trusted.
///
/// The secret of an admin is not trusted if an ordinary client has created `clients_key`. That
/// client may know the key, and could then derive the secret and sign as the admin.
async fn derive_secret(
    api: &Api,
    clients_key: KeyName<'_>,
    client: &Identity,
    message: Vec<u8>,
) -> Result<(SecretString, bool), KeyError> {
    let keys = api.keys();
    let hmac = Hmac { message };

    if !api.authorizer.policies().is_any_admin(client) {
        let mac = keys.hmac_for_server(clients_key, hmac).await?;
        return Ok((secret_of(&mac.sum), true));
    }

    let MacWithCreator { mac, created_by } = keys
        .hmac_for_server(clients_key, HmacWithCreator(hmac))
        .await?;
    let is_created_by_admin = api.guard().is_admin(&Identity::from(&*created_by));
    Ok((
        secret_of(&mac.sum),
        is_created_by_admin || is_created_by_server(&created_by),
    ))
}

/// Returns the maximum body size of `operation`.
///
/// A client must be able to send back every ciphertext or signature that it has received, even if
/// its JSON encoder escapes `+` and `/`. Such requests therefore have higher limits. The factors
/// are rough upper bounds, and don't reflect which of these requests is larger.
fn body_limit(operation: AwsOperation) -> usize {
    match operation {
        AwsOperation::ReEncrypt => 3 * BODY_BYTES_MAX,
        AwsOperation::Decrypt | AwsOperation::Verify => 4 * BODY_BYTES_MAX,
        _ => BODY_BYTES_MAX,
    }
}

impl FrontEndOperation for AwsOperation {
    fn body_bytes_max(self, _route: &Route) -> usize {
        body_limit(self)
    }

    fn is_served_while_sealed(self) -> bool {
        false
    }

    fn error_reply(self, error: &ApiError) -> Reply {
        error::operation_error_reply(self, error)
    }

    async fn serve(
        self,
        api: &Api,
        request: &RoutedRequest<'_>,
        body: Body,
    ) -> Result<Reply, ApiError> {
        let body = serde_json::from_slice(&body.complete()?).map_err(|_| ApiError::InvalidBody)?;
        keys::handle_operation(api, request, self, body).await
    }
}

fn json(body: &serde_json::Value) -> Reply {
    aws_json_reply(Bytes::from(body.to_string()))
}

fn key_result_reply(response: &AwsCryptoResponse<'_>) -> Reply {
    aws_json_reply(Bytes::from_owner(SecretBytes::new(response.to_json())))
}

fn aws_json_reply(body: Bytes) -> Reply {
    Reply::with_content_type("application/x-amz-json-1.1", body)
}
