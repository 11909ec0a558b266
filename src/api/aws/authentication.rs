//! Identifies the client of a request by its signature. A client's access key ID is its identity.

use keswick_access::{AuthenticationError, Peer};
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::name::KeyName;
use keswick_crypto::signing_secret::SecretAge;
use keswick_keys::KeyError;

use super::client_secrets::derive_secret;
use super::signature::{self, Authorization, SignedRequest};
use crate::context::Api;
use crate::message::incoming::{Client, RequestHead};

/// Why the signature of a request has identified no client.
pub(super) enum SignatureFailure {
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

/// Verifies the request signature, and returns the signer's identity and which of its secrets it
/// has used.
pub(super) async fn authenticate_client(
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

/// Returns the peer with the identity of `signer`, and remembers a valid identity for the
/// connection of `client`.
pub(super) fn signing_peer(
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
