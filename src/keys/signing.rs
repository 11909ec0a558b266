//! Operations that use a signing key: sign and verify.

use std::sync::Arc;

use keswick_access::Request;
use keswick_access::audit::Detail;
use keswick_base::name::KeyName;
use keswick_crypto::any_key::AnyKey;
use keswick_crypto::hash::HashAlgorithm;
use keswick_crypto::signing::{
    AwsAlgorithm, RsaPadding, SaltLength, SignatureError, SignatureOptions, SigningKeyType,
    VersionedSigningKey,
};
use keswick_keystore::signing::SIGNING_THREADS;
use keswick_wire::signing::{SignResponse, SignatureRequest};

use crate::cache::CachedKey;
use crate::error::KeyError;
use crate::handle::Keys;
use crate::operation::{KeyRequest, Operation, Sign, Verify};
use crate::permission::Permission;

/// Longest message that a P-256 or Ed25519 key handles on the request's thread. Passing so little
/// work to another thread would take about as long as doing it.
const INLINE_MESSAGE_BYTES_MAX: usize = 4096;

/// Signs or verifies. Returns the number of the version that was used, and the result.
type Work<T> = fn(
    &VersionedSigningKey,
    &SignatureRequest,
    SignatureOptions,
) -> Result<(u32, T), SignatureError>;

impl Keys {
    /// Signs with the key named in `permission`.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the key or its version is missing or disabled, the request doesn't fit the
    /// key, or the queue is full.
    pub async fn sign(
        &self,
        permission: Permission<'_, Sign>,
        Sign(request): Sign,
    ) -> Result<SignResponse, KeyError> {
        let options = signature_options(&request)?;
        let client_request = permission.request;

        let response = if let Some(central) = self.gateway().central() {
            let call = Box::pin(central.sign(permission.target.as_str(), &request));
            self.use_on_central(Sign::OPERATION, permission.target, call)
                .await?
        } else {
            let sign: Work<_> =
                |key, request, options| key.sign(request.version, &request.message, options);
            let (version, signature) = self
                .use_signing_key(permission, request, options, sign)
                .await?;
            SignResponse { signature, version }
        };

        if client_request.is_audited() {
            client_request.add_detail("key_version", Detail::Text(response.version.to_string()));
        }
        Ok(response)
    }

    /// Returns whether a signature is valid for the key named in `permission`.
    ///
    /// # Errors
    ///
    /// The same errors as [`Self::sign`].
    pub async fn verify(
        &self,
        permission: Permission<'_, Verify>,
        Verify(request): Verify,
    ) -> Result<bool, KeyError> {
        let options = signature_options(&request)?;
        if let Some(central) = self.gateway().central() {
            let call = Box::pin(central.verify(permission.target.as_str(), &request));
            return self
                .use_on_central(Verify::OPERATION, permission.target, call)
                .await;
        }

        let verify: Work<_> = |key, request, options| {
            // Unlike signing, verifying has no default version.
            let version = request.version.ok_or(SignatureError::UnknownVersion)?;
            Ok((
                version,
                key.verify(version, &request.message, &request.signature, options)?,
            ))
        };

        match self
            .use_signing_key(permission, request, options, verify)
            .await
        {
            Err(KeyError::Signature(SignatureError::Mismatch)) => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Runs `work` with the cached key, and records the use. If `work` fails, reloads the key and
    /// tries once more, because the cached key may be outdated and clients don't retry a rejection.
    async fn use_signing_key<'p, R: KeyRequest<Target<'p> = KeyName<'p>>, T: Send + 'static>(
        &self,
        permission: Permission<'p, R>,
        request: SignatureRequest,
        options: SignatureOptions,
        work: Work<T>,
    ) -> Result<(u32, T), KeyError> {
        let name = permission.target;
        let request = Arc::new(request);
        let mut cached = match self.cache.with_cached(name, Arc::clone) {
            Some(cached) => cached,
            None => {
                self.ensure_quorum(permission.request, R::OPERATION, name)?;
                Box::pin(self.cache.load(name)).await?
            }
        };

        let (version, output) = match run(&cached, &request, options, work).await {
            Ok(output) => output,
            // A full queue has nothing to do with the key, so a reload wouldn't help.
            Err(KeyError::Overloaded) => return Err(KeyError::Overloaded),
            Err(_) => {
                let received = Some(permission.request.info.received);
                cached = Box::pin(self.reload_key(name, received)).await?;
                run(&cached, &request, options, work)
                    .await
                    .map_err(|error| self.retryable_if_store_is_incomplete(error))?
            }
        };

        // A key can have a copy from a snapshot attached to it, whose versions also verify. That
        // copy may have more versions than the key itself. Uses are only recorded for the key's own
        // versions, so a higher version counts as the highest one.
        self.record_use(
            R::OPERATION,
            name,
            &cached,
            version.min(cached.key().highest_version()),
        );
        Ok((version, output))
    }

    /// Rejects the signing `operation` if this node has lost its quorum, and is in the phase
    /// `decrypt only`.
    fn ensure_quorum(
        &self,
        request: &Request<'_>,
        operation: Operation,
        name: KeyName<'_>,
    ) -> Result<(), KeyError> {
        match self.key_without_quorum(request, operation, name) {
            // The node is not in that phase.
            None => Ok(()),
            // The node is in that phase. Signing and verifying need a quorum, so the result is
            // always the error that says why the node can't serve the request.
            Some(result) => result.map(drop),
        }
    }
}

/// Runs `work` on the signing threads, unless it is quick.
async fn run<T: Send + 'static>(
    cached: &Arc<CachedKey>,
    request: &Arc<SignatureRequest>,
    options: SignatureOptions,
    work: Work<T>,
) -> Result<(u32, T), KeyError> {
    let key = enabled_signing_key(cached.key())?;
    let is_fast_type = matches!(
        key.key_type(),
        SigningKeyType::P256 | SigningKeyType::Ed25519
    );
    if is_fast_type && request.message.len() <= INLINE_MESSAGE_BYTES_MAX {
        return work(key, request, options).map_err(KeyError::Signature);
    }

    let cached = Arc::clone(cached);
    let request = Arc::clone(request);
    let job = move || {
        work(enabled_signing_key(cached.key())?, &request, options).map_err(KeyError::Signature)
    };
    SIGNING_THREADS.run(job).await.ok_or(KeyError::Overloaded)?
}

fn enabled_signing_key(key: &AnyKey) -> Result<&VersionedSigningKey, KeyError> {
    match key {
        AnyKey::Signing(key) if key.is_disabled => Err(KeyError::Disabled),
        AnyKey::Signing(key) => Ok(key),
        AnyKey::Encryption(_) => Err(KeyError::WrongPurpose(key.first().algorithm.to_owned())),
    }
}

/// Parses the options of `request`. Their names and values are those of the Vault transit API,
/// except for `aws_algorithm`.
///
/// # Errors
///
/// [`KeyError::Signature`] if an option is invalid for every type of key.
pub fn signature_options(request: &SignatureRequest) -> Result<SignatureOptions, KeyError> {
    fn parse_option<T>(
        text: Option<&str>,
        parse: fn(&str) -> Option<T>,
        message: &'static str,
    ) -> Result<Option<T>, KeyError> {
        text.map(|text| {
            parse(text).ok_or(KeyError::Signature(SignatureError::InvalidInput(message)))
        })
        .transpose()
    }

    let parse_salt_length = |name: &str| match &*name.to_ascii_lowercase() {
        "auto" | "0" => Some(SaltLength::Auto),
        "hash" | "-1" => Some(SaltLength::Hash),
        number => number.parse().ok().map(SaltLength::Bytes),
    };
    let parse_is_jws = |name: &str| match name {
        "jws" => Some(true),
        "asn1" => Some(false),
        _ => None,
    };
    let has_no_hash = request.hash_algorithm.as_deref() == Some("none");
    let hash_name = if has_no_hash {
        None
    } else {
        request.hash_algorithm.as_deref()
    };

    Ok(SignatureOptions {
        has_no_hash,
        hash: parse_option(
            hash_name,
            HashAlgorithm::parse,
            "invalid hash algorithm; use sha2- or sha3- with 224, 256, 384 or 512",
        )?,
        is_prehashed: request.prehashed,
        padding: match request.signature_algorithm.as_deref() {
            None | Some("pss") => RsaPadding::Pss,
            Some("pkcs1v15") => RsaPadding::Pkcs1,
            // This is not an error yet, because only RSA keys use the padding.
            Some(_) => RsaPadding::Unknown,
        },
        salt_length: parse_option(
            request.salt_length.as_deref(),
            parse_salt_length,
            "invalid salt length; use auto or hash",
        )?
        .unwrap_or_default(),
        is_jws: parse_option(
            request.marshaling_algorithm.as_deref(),
            parse_is_jws,
            "invalid marshaling type; use asn1 or jws",
        )?
        .unwrap_or_default(),
        aws_algorithm: parse_option(
            request.aws_algorithm.as_deref(),
            AwsAlgorithm::parse,
            "this SigningAlgorithm is not supported",
        )?,
    })
}
