//! Derives the secrets with which clients sign their requests.
//!
//! A secret is not stored, but derived as an HMAC with the key `aws_kms.clients_key`. After the
//! secrets are replaced, the old ones work for a while.

use keswick_base::identity::Identity;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretString;
use keswick_crypto::signing_secret::{is_created_by_server, secret_of};
use keswick_keys::{Hmac, HmacWithCreator, KeyError, MacWithCreator};

use crate::context::Api;

/// Derives a secret of `client` from the HMAC input `message`. Also returns whether the secret can
/// be trusted.
///
/// The secret of an admin is not trusted if an ordinary client has created `clients_key`. That
/// client may know the key, and could then derive the secret and sign as the admin.
pub(super) async fn derive_secret(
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
