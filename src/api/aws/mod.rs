//! The AWS KMS API, implemented with the operations of the KES API, for clients that only support AWS.
//!
//! The request body names the key, and the signature that identifies the client covers the body. The body is therefore
//! read before authorization. After that, the request is handled like a KES request: policies, audit records, metrics
//! and traces see the operation's KES path.

mod blob;
mod call;
mod error;
mod keys;
mod signature;

#[cfg(test)]
pub(super) use signature::sign_request;

use std::borrow::Cow;

use bytes::Bytes;

use self::call::AwsOperation;
use self::signature::{Authorization, SignedRequest};
use super::context::Api;
use super::dispatch::{FrontEndOperation, dispatch, log_failure, refuse};
use super::error::ApiError;
use super::incoming::{Body, BodyReceiver, Client, RequestHead};
use super::reply::Reply;
use super::route::{Operation, Route, index_of};
use super::routed_request::RoutedRequest;
use crate::access::{AuthenticationError, Peer};
use crate::base::clock::Timestamp;
use crate::base::identity::Identity;
use crate::base::limits::REQUEST_BODY_TIMEOUT;
use crate::base::name::KeyName;
use crate::base::secret::SecretBytes;
use crate::crypto::signing_secret::{is_created_by_server, message_for, secret_of};
use crate::keys::{Hmac, HmacWithCreator, KeyError, MacWithCreator};
use crate::wire::aws_kms::{AwsCryptoResponse, AwsRequest};

/// Maximum size of a request body. A ciphertext may have up to 6144 bytes before base64 encoding.
const BODY_BYTES_MAX: usize = 64 << 10;

/// The header that names the operation.
const TARGET: &str = "x-amz-target";

/// Returns whether `head` may belong to an AWS KMS request.
pub(super) fn is_aws_request(api: &Api, head: &RequestHead<'_>) -> bool {
    head.path == "/" && head.method == "POST" && api.routes.load().aws().is_some()
}

/// Responds to an AWS KMS request.
pub(super) async fn respond(
    api: &Api,
    head: &RequestHead<'_>,
    client: &Client<'_>,
    body: &mut impl BodyReceiver,
) -> Reply {
    let body = body.receive(BODY_BYTES_MAX, REQUEST_BODY_TIMEOUT).await;
    let Some(call) = head
        .headers
        .text(TARGET)
        .and_then(AwsOperation::from_target)
    else {
        return error::unknown_operation();
    };
    let mut bytes = match body {
        Body::Complete(bytes) => bytes,
        Body::TooLarge => return call.error_reply(&ApiError::InvalidBody),
        Body::TimedOut => return call.error_reply(&ApiError::BodyTimedOut),
        Body::Overloaded => return call.error_reply(&ApiError::Overloaded),
    };
    let Ok(path) = serde_json::from_slice::<AwsRequest>(&bytes).map(|body| call.path(&body)) else {
        return call.error_reply(&ApiError::InvalidBody);
    };
    let signed = SignedRequest {
        method: head.method,
        path: head.path,
        query: head.query.unwrap_or_default(),
        body: &bytes,
        header: &|name| match name {
            "host" => head.headers.text(name).or(head.authority),
            name => head.headers.text(name),
        },
    };
    let signer = authenticate_client(api, &signed).await;
    let unknown = Err(AuthenticationError::InvalidSignature);
    let peer = Peer {
        ip: client.peer.ip,
        identity: signer.as_ref().map_or(unknown, Clone::clone),
    };
    let Some(index) = index_of(Operation::Key(call.operation())) else {
        return error::unknown_operation();
    };
    let mut request = RoutedRequest::new(api, head, &peer, index, Cow::Owned(path));
    if let Err(error) = signer {
        let error = ApiError::NoClientsKey(error);
        api.guard().mark_unidentified(&mut request.common);
        log_failure(api, &request.common, &error);
        return refuse(api, call, &request, &error);
    }
    dispatch(api, call, &mut request, &mut bytes).await
}

/// Verifies the request signature and returns the signer's identity. The inner error is an authentication failure. The
/// outer error means that the key used to derive client secrets is unavailable.
async fn authenticate_client(
    api: &Api,
    request: &SignedRequest<'_>,
) -> Result<Result<Identity, AuthenticationError>, KeyError> {
    let nobody = Ok(Err(AuthenticationError::InvalidSignature));
    let authorization = (request.header)("authorization").and_then(Authorization::parse);
    let Some(authorization) = authorization else {
        return nobody;
    };
    // The configuration can contain values that are not key hashes, such as `disabled` for the admin. Reject them as
    // access key IDs.
    let client = Identity::from(authorization.client);
    if !client.is_key_hash() {
        return nobody;
    }
    let routes = api.routes.load_full();
    let clients = routes.aws().map(|settings| &*settings.clients_key);
    let Some(clients) = clients.and_then(KeyName::parse) else {
        return nobody;
    };
    let message = message_for(client.as_str()).into_bytes();
    let (mac, is_trusted) = match api.guard().is_admin(&client) {
        false => (
            api.keys()
                .hmac_for_server(clients, Hmac { message })
                .await?,
            true,
        ),
        true => {
            let mac = api
                .keys()
                .hmac_for_server(clients, HmacWithCreator(Hmac { message }));
            let MacWithCreator { mac, created_by } = mac.await?;
            let by_admin = api.guard().is_admin(&Identity::from(&*created_by));
            (mac, by_admin || is_created_by_server(&created_by))
        }
    };
    let secret = secret_of(&mac.sum);
    let is_it = signature::is_authentic(request, &authorization, &secret, Timestamp::now());
    Ok(match (is_it, is_trusted) {
        (true, true) => Ok(client),
        (true, false) => Err(AuthenticationError::UntrustedSecret),
        (false, _) => Err(AuthenticationError::InvalidSignature),
    })
}

impl FrontEndOperation for AwsOperation {
    fn body_bytes_max(self, _route: &Route) -> usize {
        BODY_BYTES_MAX
    }

    fn is_served_while_sealed(self) -> bool {
        false
    }

    fn error_reply(self, error: &ApiError) -> Reply {
        error::error_reply(error)
    }

    async fn serve(
        self,
        api: &Api,
        request: &RoutedRequest<'_>,
        body: Body,
    ) -> Result<Reply, ApiError> {
        let body = serde_json::from_slice(&body.complete()?);
        let body = body.map_err(|_| ApiError::InvalidBody)?;
        keys::handle_operation(api, request, self, body).await
    }
}

fn json(body: &serde_json::Value) -> Reply {
    aws_json_reply(Bytes::from(body.to_string()))
}

fn key_result_reply(answer: &AwsCryptoResponse<'_>) -> Reply {
    aws_json_reply(Bytes::from_owner(SecretBytes::new(answer.to_json())))
}

fn aws_json_reply(body: Bytes) -> Reply {
    Reply::with_content_type("application/x-amz-json-1.1", body)
}
