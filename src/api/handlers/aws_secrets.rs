//! Handler of `/v1/identity/aws-secrets`, which replaces the secrets of all AWS KMS clients, and
//! the derivation of secrets through `/v1/key/hmac/` and `/v1/identity/self/describe`.
//!
//! A client's AWS secret is not stored. It is the HMAC, with the key `aws_kms.clients_key`, of a
//! message that names the client. A replacement adds a new salt to that message. The old secrets
//! keep working for a while, so that the clients can be updated.

use keswick_access::Refusal;
use keswick_access::audit::Detail;
use keswick_access::authz::policy_set::PolicySet;
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::name::{KeyName, OwnedKeyName};
use keswick_crypto::signing_secret::{SecretAge, unsalted_message_for};
use keswick_crypto::tls::certificate::identity_of;
use keswick_keys::{AwsSecretsChange, Hmac, KNOWLEDGE_AGE_MAX, KeyError};
use keswick_wire::aws_secrets::{AwsSecretsRequest, AwsSecretsResponse, CLIENTS_KEY_QUERY};
use keswick_wire::go_json::to_go_json;
use keswick_wire::response;

use crate::context::Api;
use crate::handlers::key::secret_reply;
use crate::handlers::policy::policies_for_lookup;
use crate::message::error::ApiError;
use crate::message::incoming::Body;
use crate::message::reply::Reply;
use crate::request::audited::run_audited_with;
use crate::request::routed_request::RoutedRequest;

/// Replaces the secrets, or changes when the old ones expire. Responds when all servers know the
/// change.
pub(crate) async fn change(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let body = serde_json::from_slice::<AwsSecretsRequest>(&body.complete()?)
        .map_err(|error| ApiError::Unusable(format!("invalid request body: {error}").into()))?;

    let keys = api.keys().clone();
    let clients_key = clients_key(api)?;
    // The query may name the `clients_key` that the caller expects, so that the caller doesn't
    // change the secrets of another key by mistake.
    let expected = request
        .head
        .query
        .and_then(|query| query.strip_prefix(CLIENTS_KEY_QUERY));
    if expected.is_some_and(|name| name != clients_key.as_str()) {
        return Err(KeyError::refused(format!(
            "this server can only change the secrets of its own 'aws_kms.clients_key', '{}'; for \
             the key of an edge server, see reference/edge-servers.md",
            clients_key.as_str()
        ))
        .into());
    }

    let change = AwsSecretsChange {
        replaces: body.replace,
        keep_old_seconds: body.keep_old_seconds,
    };

    let summary = if change.replaces {
        "AWS secrets replaced"
    } else {
        "end of the old AWS secrets changed"
    };
    let detail = format!(
        "{summary}; the old ones work for {} s",
        body.keep_old_seconds
    );
    request.common.add_detail("change", Detail::Text(detail));

    let work = async move {
        Ok(keys
            .change_aws_secrets(clients_key.borrowed(), change)
            .await?)
    };
    let message = move |until: &Timestamp| {
        format!("{summary}; the old ones work until {}", until.to_rfc3339())
    };
    let until = run_audited_with(api, request, message, work).await?;

    // Servers cache the state of the secrets. Wait until they all have read it again.
    tokio::time::sleep(KNOWLEDGE_AGE_MAX).await;
    Ok(Reply::json(to_go_json(&AwsSecretsResponse {
        old_secrets_until: until.to_rfc3339(),
    })))
}

/// Responds with the HMAC that is the client's own current secret.
///
/// The client must have a policy, and must have proven in this connection's handshake that it has
/// its private key. A secret doesn't expire, so a token or a proxy must not be able to get it.
pub(crate) async fn own_secret(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let client = request.common.identity();
    // A proxy's forwarded certificate would be a second chain.
    let is_direct = match &(request.certificates)()[..] {
        [chain] => chain
            .first()
            .is_some_and(|leaf| identity_of(leaf).is_ok_and(|owner| owner == *client)),
        _ => false,
    };
    let assignment = |policies: &PolicySet| Some(policies.assigned_policy(client)?.origin.into());
    if !is_direct || assignment(&*policies_for_lookup(api, assignment).await?).is_none() {
        return Err(Refusal::NotAllowed.into());
    }
    if api.routes.load().aws().is_none() {
        return Err(KeyError::refused("the AWS KMS API is off".to_owned()).into());
    }

    let message = hmac_input(api, request, (client.clone(), SecretAge::Current)).await?;
    let key = clients_key(api)?;
    let mac = api
        .keys()
        .hmac_for_server(key.borrowed(), Hmac { message })
        .await?;
    Ok(secret_reply(response::hmac(&mac.sum)))
}

/// Returns the HMAC input for a request that asks for a secret of `client`. A request for an old
/// secret that has expired gets the current secret.
///
/// The request comes from an admin, or from an [edge server](keswick_keystore::kes::KesStore),
/// which needs the secret to verify the signature of `client`.
pub(crate) async fn hmac_input(
    api: &Api,
    request: &RoutedRequest<'_>,
    (client, age): (Identity, SecretAge),
) -> Result<Vec<u8>, ApiError> {
    let detail = Detail::text(client.as_str());
    request.common.add_detail("aws_client", detail);

    let secrets = api.keys().aws_secrets(clients_key(api)?.borrowed()).await?;
    if let Some(message) = secrets.message_for(&client, age) {
        return Ok(message);
    }

    // The request is for an old secret, and this server knows no valid one. Before falling back to
    // the current secret, check that this server has not missed a replacement. A wrong secret would
    // make an edge server reject a valid signature, and AWS clients don't retry after that.
    secrets.check_confirmed()?;

    // The fallback is unreachable, because the current secret always has a message.
    Ok(secrets
        .message_for(&client, SecretAge::Current)
        .unwrap_or_else(|| unsalted_message_for(client.as_str()).into_bytes()))
}

fn clients_key(api: &Api) -> Result<OwnedKeyName, KeyError> {
    let routes = api.routes.load();
    KeyName::parse(routes.clients_key())
        .map(OwnedKeyName::from)
        .ok_or_else(|| KeyError::InvalidName(routes.clients_key().to_owned()))
}
