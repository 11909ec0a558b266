//! Chooses the permission for a request to `verify`. Its body has either an HMAC or a signature,
//! and each needs its own right.
//!
//! The body is therefore read before the request is authorized. A large body is kept only for a
//! client with one of the rights.

use std::time::Duration;

use keswick_access::Peer;
use keswick_base::limits::SMALL_BODY_BYTES_MAX;
use keswick_keys::{Operation, offload_if_large};
use keswick_wire::transit::{VerifiedFields, parse_verified_fields};

use super::error::no_route;
use super::form;
use super::route::{PathArguments, TransitOperation, TransitRoute, transit_route};
use crate::context::Api;
use crate::limits::TRANSIT_DECRYPT_BODY_BYTES_MAX;
use crate::message::incoming::{Body, BodyReceiver, ReceivedBody, RequestHead};
use crate::message::reply::Reply;
use crate::request::dispatch::{body_timeout, dispatch};
use crate::request::routed_request::RoutedRequest;
use crate::route::index_of;

/// Responds to a request to `verify`. Routing has assumed that the request verifies an HMAC, and
/// has found `hmac_route`.
pub(super) async fn respond(
    api: &Api,
    hmac_route: TransitRoute,
    arguments: PathArguments,
    head: &RequestHead<'_>,
    peer: &Peer,
    receiver: &mut impl BodyReceiver,
) -> Reply {
    let key_name = hmac_route
        .path
        .strip_prefix(Operation::Hmac.path())
        .unwrap_or_default();
    let signature_route = transit_route(TransitOperation::VerifySignature(arguments), key_name);
    // Find both operations in the route table, which has their limits and metrics.
    let (Some(hmac_index), Some(signature_index)) = (
        index_of(hmac_route.kes_operation),
        index_of(signature_route.kes_operation),
    ) else {
        return no_route(head.path);
    };

    let allows = |route: &TransitRoute| {
        peer.identity
            .as_ref()
            .is_ok_and(|client| api.authorizer.authorize(client, &route.path).is_ok())
    };

    let declared_bytes = usize::try_from(head.body_bytes.unwrap_or(u64::MAX)).unwrap_or(usize::MAX);
    let keeps_body = match &peer.identity {
        Err(_) => false,
        Ok(_)
            if declared_bytes <= SMALL_BODY_BYTES_MAX
                || allows(&hmac_route)
                || allows(&signature_route) =>
        {
            true
        }
        // Both rights were denied, but this node's policies may be outdated. Check the right for
        // signatures again with the leader's policies. `dispatch` does the same for HMACs below.
        Ok(client) => {
            api.guard()
                .still_allows(client, &signature_route.path)
                .await
        }
    };
    if !keeps_body {
        // Leave the body unread, and let the usual authorization reject the client.
        let mut request = RoutedRequest::new(api, head, peer, hmac_index, hmac_route.path);
        return dispatch(api, hmac_route.call, &mut request, receiver).await;
    }

    let timeout = body_timeout(api.routes.load().settings(hmac_index).timeout);
    let limit = declared_bytes.min(TRANSIT_DECRYPT_BODY_BYTES_MAX);
    let (body, fields) = receive_body(head, receiver, limit, timeout).await;

    let is_for_signature = if fields.has_signature {
        true
    } else if fields.has_hmac {
        false
    } else {
        // A body without either field is invalid. Choose a route that the client may use, so that
        // it gets an error about the body instead of a denial.
        !allows(&hmac_route) && allows(&signature_route)
    };
    let (index, route) = if is_for_signature {
        (signature_index, signature_route)
    } else {
        (hmac_index, hmac_route)
    };

    let mut request = RoutedRequest::new(api, head, peer, index, route.path);
    dispatch(
        api,
        route.call,
        &mut request,
        &mut ReceivedBody { body, receiver },
    )
    .await
}

/// Receives the body, and finds out whether it has the field for an HMAC or for a signature.
async fn receive_body(
    head: &RequestHead<'_>,
    receiver: &mut impl BodyReceiver,
    limit: usize,
    timeout: Duration,
) -> (Body, VerifiedFields) {
    let mut body = receiver.receive(limit, timeout).await;
    if form::is_form(head, &body) {
        body = form::to_json(body).await;
    }

    match body {
        Body::Complete(bytes) => {
            let length = bytes.len();
            let parse = move || (Body::Complete(bytes.clone()), parse_verified_fields(&bytes));
            offload_if_large(length, parse)
                .await
                .unwrap_or((Body::Overloaded, VerifiedFields::default()))
        }
        body => (body, VerifiedFields::default()),
    }
}
