//! Handlers of the Vault transit API for signing keys.

use keswick_base::text::base64;
use keswick_crypto::hash::HashAlgorithm;
use keswick_crypto::signing::{PublicKey, SignatureError, SigningKeyType};
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_keys::{KeyError, Permission, Sign, Verify, signature_options};
use keswick_wire::key::KeyDescription;
use keswick_wire::signing::SignatureRequest;
use keswick_wire::transit::{
    BatchResult, TransitRequest, parse_signing_request, signature_response, signature_text,
};
use serde_json::{Map, Value, json};

use super::encryption::{requested_version, validate_request};
use super::route::{PathArguments, TransitOperation};
use super::{batch, data_reply, invalid_request};
use crate::context::Api;
use crate::handlers::key::parse_body;
use crate::message::error::ApiError;
use crate::message::incoming::{Body, parameter};
use crate::message::reply::Reply;
use crate::request::routed_request::RoutedRequest;

/// Handles `sign`, and `verify` with a signature, as `call` selects.
pub(super) async fn sign_or_verify(
    api: &Api,
    request: &RoutedRequest<'_>,
    call: TransitOperation,
    arguments: PathArguments,
    body: Body,
) -> Result<Reply, ApiError> {
    let body = parse_body(body, parse_signing_request).await?;
    let signs = matches!(call, TransitOperation::Sign(_));
    if body.has_hmac && !signs {
        return Err(invalid_request("provide one of 'signature' or 'hmac'"));
    }

    let data = validate_request(body.data)?;
    let hash = arguments
        .of(request.head)
        .next()
        .map(str::to_owned)
        .or(body.options.hash_algorithm)
        .or(body.algorithm);

    // Vault's defaults differ from those of the KES API.
    let options = SignatureRequest {
        version: requested_version(&data)?,
        hash_algorithm: hash.or_else(|| Some(HashAlgorithm::Sha256.as_str().to_owned())),
        salt_length: body.options.salt_length.or_else(|| Some("auto".to_owned())),
        ..body.options
    };
    let is_jws = signature_options(&options)?.is_jws;

    match &data.batch {
        None if signs => {
            let (version, signature) = sign(api, request, data, options, is_jws).await?;
            Ok(Reply::json(signature_response(
                &request.common.info.trace.request,
                version,
                &signature,
            )))
        }
        None => Ok(data_reply(
            request,
            &json!({ "valid": verify(api, request, data, options).await? }),
        )),
        Some(_) => {
            let run = async |item| {
                // Quick signatures are made on this thread. Let its other connections continue
                // between them.
                tokio::task::yield_now().await;

                let item = validate_request(item)?;
                let options = options.clone();
                if signs {
                    sign(api, request, item, options, is_jws)
                        .await
                        .map(|(version, text)| BatchResult::Signature(version, text))
                } else {
                    verify(api, request, item, options)
                        .await
                        .map(BatchResult::Valid)
                }
            };
            Box::pin(batch::respond(api, request, call, data, run)).await
        }
    }
}

/// Signs the input of `item`. Returns the key version, and the signature with its prefix.
async fn sign(
    api: &Api,
    request: &RoutedRequest<'_>,
    item: TransitRequest,
    options: SignatureRequest,
    is_jws: bool,
) -> Result<(u32, String), ApiError> {
    let sign = Sign(SignatureRequest {
        version: requested_version(&item)?.or(options.version),
        message: input(item)?,
        ..options
    });

    let signed = api
        .keys()
        .sign(Permission::of(&request.common)?, sign)
        .await?;

    Ok((
        signed.version,
        signature_text(signed.version, &signed.signature, is_jws),
    ))
}

/// Returns whether the signature of `item` is that of its input.
async fn verify(
    api: &Api,
    request: &RoutedRequest<'_>,
    mut item: TransitRequest,
    options: SignatureRequest,
) -> Result<bool, ApiError> {
    let missing = || invalid_request("neither a 'signature' nor an 'hmac' were given to verify");
    // The parser puts the signature, with its version, into the field `ciphertext`.
    let (version, signature) = item.ciphertext.take().ok_or_else(missing)?;
    if version < FIRST_VERSION {
        return Err(invalid_request("invalid signature: version is too old"));
    }

    let verify = Verify(SignatureRequest {
        version: Some(version),
        signature,
        message: input(item)?,
        ..options
    });

    Ok(api
        .keys()
        .verify(Permission::of(&request.common)?, verify)
        .await?)
}

/// Returns the data to sign or verify, which the parser puts into the field `plaintext`.
fn input(item: TransitRequest) -> Result<Vec<u8>, ApiError> {
    let input = item
        .plaintext
        .ok_or_else(|| invalid_request("missing input"))?;
    Ok(input.expose().to_vec())
}

/// Handles `export/public-key`. Its path may end with a version number or with `latest`.
pub(super) async fn export_public_key(
    api: &Api,
    request: &RoutedRequest<'_>,
    arguments: PathArguments,
) -> Result<Reply, ApiError> {
    let permission = Permission::of(&request.common)?;
    let encode: fn(&PublicKey) -> String = match parameter(request.head.query, "format") {
        None => PublicKey::to_vault_text,
        Some("pem") => PublicKey::to_pem,
        Some("der") => |key| base64::encode(&key.der),
        Some(_) => return Err(invalid_request("format must be pem or der")),
    };

    let requested_version_text = arguments.of(request.head).next();
    let export = |description: KeyDescription| {
        let key_type = SigningKeyType::parse(&description.algorithm)
            .ok_or(KeyError::WrongPurpose(description.algorithm))?;

        let latest = description.public_keys.last().map(|key| key.version);
        let selected =
            description
                .public_keys
                .into_iter()
                .filter(|key| match requested_version_text {
                    None => true,
                    Some("latest") => Some(key.version) == latest,
                    Some(number) => number.trim_start_matches('v').parse() == Ok(key.version),
                });

        let keys = selected
            .map(|key| {
                let public_key = PublicKey {
                    key_type,
                    der: key.der,
                };
                (key.version.to_string(), encode(&public_key).into())
            })
            .collect::<Map<_, _>>();

        if keys.is_empty() {
            return Err(KeyError::Signature(SignatureError::InvalidInput(
                "version does not exist or is disabled",
            )));
        }
        Ok(json!({ "name": description.name, "type": key_type.as_str(), "keys": keys }))
    };

    Ok(data_reply(
        request,
        &api.keys().read_description(permission, export).await?,
    ))
}

/// Returns the field `keys` in Vault's description of a signing key.
pub(super) fn describe_versions(
    description: &KeyDescription,
    key_type: SigningKeyType,
) -> Map<String, Value> {
    let name = match key_type {
        SigningKeyType::P256 => "P-256",
        SigningKeyType::P384 => "P-384",
        SigningKeyType::P521 => "P-521",
        other => other.as_str(),
    };

    let versions = description.public_keys.iter().map(|key| {
        let created_at = description
            .versions
            .binary_search_by_key(&key.version, |version| version.version)
            .map_or(&description.created_at, |index| {
                &description.versions[index].created_at
            });
        let public_key = PublicKey {
            key_type,
            der: key.der.clone(),
        };
        let entry = json!({
            "name": name,
            "public_key": public_key.to_vault_text(),
            "creation_time": created_at,
            "certificate_chain": "",
        });
        (key.version.to_string(), entry)
    });
    versions.collect()
}
