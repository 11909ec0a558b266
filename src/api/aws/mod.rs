//! The AWS KMS API, implemented with the operations of the KES API, for clients that only support
//! AWS.
//!
//! The request body names the key, and the signature that identifies the client covers the body.
//! The body is therefore read before authorization. After that, the request is handled like a KES
//! request: policies, audit records, metrics and traces see the operation's KES path.

mod aliases;
mod arn;
mod authentication;
mod blob;
mod call;
mod client_secrets;
mod description;
mod error;
mod keys;
mod receive;
mod reply;
mod signature;
mod signing_keys;

use std::borrow::Cow;

use keswick_access::audit::Detail;
use keswick_access::{Access, Peer};
use keswick_crypto::signing_secret::SecretAge;
use keswick_keys::KeyError;
use keswick_telemetry::metrics::Rejection;

use self::authentication::{SignatureFailure, authenticate_client, signing_peer};
use self::call::{AwsOperation, OPERATIONS, Target};
use self::receive::{ParsedRequest, body_limit, receive_request};
use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::incoming::{Body, BodyReceiver, Client, ReceivedBody, RequestHead};
use crate::message::reply::Reply;
use crate::request::dispatch::{FrontEndOperation, dispatch, log_failure, refuse};
use crate::request::routed_request::RoutedRequest;
use crate::route::{Operation, Route, index_of};
use crate::route_list::{FrontEnd, ListedRoute};
#[cfg(test)]
pub(crate) use signature::sign_request;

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
