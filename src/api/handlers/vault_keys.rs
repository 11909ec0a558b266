//! Handlers for keys from Vault: their import, and transit requests that an edge server or the
//! command line sends to the KES API.

use keswick_access::audit::Detail;
use keswick_cluster::ClusterAdmin;
use keswick_crypto::hash::HashAlgorithm;
use keswick_crypto::vault::{AcceptedLosses, VaultBackup, VaultKey};
use keswick_keys::gateway::StoreCall;
use keswick_keys::vault_import::is_version_of;
use keswick_keys::{
    Decrypt, Encrypt, Generate, KeyError, Operation, Permission, Rewrap, Transit, TransitHmac,
    offload_if_large,
};
use keswick_wire::request::{parse_decrypt, parse_encrypt, parse_generate, parse_hmac};
use keswick_wire::response;
use keswick_wire::transit::{BackupRequest, HMAC_HASH_HEADER, HMAC_VERSION_HEADER, TransitQuery};

use super::key::{ciphertext_reply, parse_body, plaintext_reply, secret_reply};
use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::incoming::Body;
use crate::message::reply::Reply;
use crate::request::routed_request::RoutedRequest;

/// Imports the key whose backup is in `body`.
pub(crate) async fn import(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::of(&request.common)?;
    let key = parse_backup(parse_body(body, BackupRequest::parse).await?)
        .await?
        .ok_or(ApiError::Unusable("'backup' must be supplied".into()))?;

    api.keys().import_from_vault(permission, key).await?;
    Ok(Reply::empty())
}

/// Checks an import in advance, and changes nothing. If the key exists, it is compared with the
/// backup in `body`, if there is one. A 404 means that the key doesn't exist and can be imported.
/// Its message says whether a key of that name was removed.
pub(crate) async fn compare(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    // The audit record has the path of an import, so note that nothing is imported.
    request
        .common
        .add_detail("unchanged", Detail::text("only a comparison"));

    let permission = Permission::of(&request.common)?;
    let body = parse_body(body, BackupRequest::parse).await?;

    // The import would protect the key against deletion and disable its retired versions, as in
    // Vault. Check that no `deny` rule forbids that.
    api.keys().check_imported_settings(
        &permission,
        body.is_protected,
        body.has_retired_versions,
    )?;

    let key = parse_backup(body).await?;
    let comparison = api
        .keys()
        .compare_with_vault(permission, key.as_ref())
        .await;

    // The client takes a 404 as the go-ahead for the import, so first check that the cluster could
    // accept the import.
    if let Some(cluster) = &api.cluster
        && comparison.as_ref().is_err_and(KeyError::is_not_found)
    {
        check_cluster_accepts_import(cluster, request, key.as_ref()).await?;
    }

    Ok(comparison.map(|()| Reply::empty())?)
}

/// Checks that `cluster` could store the key that `request` wants to import, and has not removed
/// an earlier copy of it.
async fn check_cluster_accepts_import(
    cluster: &ClusterAdmin,
    request: &RoutedRequest<'_>,
    backup: Option<&VaultKey>,
) -> Result<(), ApiError> {
    let removed_versions = cluster
        .check_import(request.resource())
        .await
        .map_err(|error| KeyError::store(StoreCall::Create, error))?;

    // A client without a backup is about to get one by making the key exportable in Vault. That
    // can't be undone, so also check that the cluster accepts new keys.
    let Some(backup) = backup else {
        let checked = cluster.check_accepts_keys().await;
        return Ok(checked.map_err(|error| KeyError::store(StoreCall::Create, error))?);
    };

    let mut versions = removed_versions.iter();
    if versions.any(|(number, value)| is_version_of(backup, *number, value)) {
        return Err(ApiError::KeyRemoved);
    }
    Ok(())
}

/// Returns the key in the backup of a request, or `None` if the request has no backup.
async fn parse_backup(request: BackupRequest) -> Result<Option<VaultKey>, ApiError> {
    // The user may accept that the key loses abilities in the import: a convergent key no longer
    // gives equal ciphertexts for equal plaintexts, and an RSA key only signs and no longer
    // decrypts.
    let accepted = AcceptedLosses {
        convergence: request.allow_convergent,
        rsa_decryption: request.allow_sign_only,
    };
    let Some(text) = request.backup else {
        return Ok(None);
    };

    // Checking key pairs is slow even if the backup is small. The size `usize::MAX` makes the work
    // always run on the blocking pool.
    let key = offload_if_large(usize::MAX, move || {
        VaultBackup::parse(text.expose())?.to_key(accepted)
    })
    .await?;
    key.map(Some)
        .map_err(|error| ApiError::Unusable(error.to_string().into()))
}

/// Serves a request of the KES API by the rules of the transit API.
pub(crate) async fn use_key(
    api: &Api,
    request: &RoutedRequest<'_>,
    operation: Operation,
    query: TransitQuery,
    body: Body,
) -> Result<Reply, ApiError> {
    let keys = api.keys();
    let hash_name = request.head.headers.text(HMAC_HASH_HEADER);
    let request = &request.common;

    match operation {
        Operation::Encrypt => {
            let body = parse_body(body, parse_encrypt).await?;
            let encrypt = Transit(
                Encrypt {
                    plaintext: body.plaintext,
                    context: body.context,
                },
                query,
            );
            let output = keys.use_key(Permission::of(request)?, encrypt).await?;
            ciphertext_reply(output.ciphertext).await
        }
        Operation::Decrypt => {
            let body = parse_body(body, parse_decrypt).await?;
            let decrypt = Transit(
                Decrypt {
                    ciphertext: body.ciphertext,
                    context: body.context,
                },
                query,
            );
            let output = keys.use_key(Permission::of(request)?, decrypt).await?;
            plaintext_reply(output.plaintext).await
        }
        Operation::Rewrap => {
            let body = parse_body(body, parse_decrypt).await?;
            let rewrap = Transit(
                Rewrap {
                    ciphertext: body.ciphertext,
                    context: body.context,
                },
                query,
            );
            let output = keys.use_key(Permission::of(request)?, rewrap).await?;
            ciphertext_reply(output.ciphertext).await
        }
        Operation::Generate => {
            let context = parse_body(body, parse_generate).await?.context;
            let key = keys
                .use_key(
                    Permission::of(request)?,
                    Transit(Generate { context }, query),
                )
                .await?;
            Ok(secret_reply(response::data_key(
                &*key.plaintext,
                &key.ciphertext,
            )))
        }
        Operation::Hmac => {
            let message = parse_body(body, parse_hmac).await?.message;
            let hash = hash_algorithm(hash_name)?;
            // If the requested version gives no HMACs, respond with version 0 and a sum of zeros.
            let (version, sum) = keys
                .transit_hmac(
                    Permission::of(request)?,
                    TransitHmac { message, hash },
                    query.version,
                )
                .await?
                .unwrap_or_else(|| (0, vec![0; hash.digest_bytes()]));

            let mut reply = secret_reply(response::hmac(&sum));
            reply
                .headers
                .push((HMAC_VERSION_HEADER, version.to_string()));
            reply
                .headers
                .extend(hash_name.map(|name| (HMAC_HASH_HEADER, name.to_owned())));
            Ok(reply)
        }
        _ => Err(ApiError::Unusable(
            "this route does not take the query 'transit'".into(),
        )),
    }
}

/// Returns the hash function called `name`, or SHA-256 if a request names none.
pub(crate) fn hash_algorithm(name: Option<&str>) -> Result<HashAlgorithm, ApiError> {
    let Some(name) = name else {
        return Ok(HashAlgorithm::Sha256);
    };
    HashAlgorithm::parse(name)
        .ok_or_else(|| ApiError::Unusable(format!("unsupported algorithm {name}").into()))
}
