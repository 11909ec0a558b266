//! Creates self-signed service account JWTs, which avoid a request to a token endpoint
//! (<https://google.aip.dev/auth/4111>).

use std::time::Duration;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeyPair;
use aws_lc_rs::signature::RSA_PKCS1_SHA256;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use keswick_base::clock::Timestamp;
use keswick_base::secret::SecretString;
use keswick_crypto::tls::pem;
use keswick_http_client::{IssuedToken, RemoteError};
use rustls_pki_types::PrivateKeyDer;
use serde::Serialize;
use zeroize::{Zeroize as _, Zeroizing};

use super::{CredentialsError, unusable};
use crate::gcp::ServiceAccount;

/// Token lifetime. This is the maximum that Google allows.
const LIFETIME: Duration = Duration::from_secs(3600);

/// How far the clock of this host may be ahead of Google's.
const CLOCK_TOLERANCE_SECONDS: i64 = 10;

/// A service account with its private key.
pub(super) struct ServiceAccountSigner {
    email: String,
    key_id: String,
    key: KeyPair,
    scope: String,
}

#[derive(Serialize)]
struct Header<'a> {
    alg: &'static str,
    typ: &'static str,
    kid: &'a str,
}

#[derive(Serialize)]
struct Claims<'a> {
    iss: &'a str,
    sub: &'a str,
    scope: &'a str,
    /// Issue time in seconds since the Unix epoch.
    iat: i64,
    exp: i64,
}

impl ServiceAccountSigner {
    /// Creates a token signer for a configured service account.
    ///
    /// # Errors
    ///
    /// If the private key is unusable or a field is empty. The message for an empty field matches
    /// MinIO KES.
    pub(super) fn new(account: &ServiceAccount, scopes: &[&str]) -> Result<Self, CredentialsError> {
        let parts = [
            (account.client_email.as_str(), "no client email provided"),
            (account.client_id.as_str(), "no client ID provided"),
            (
                account.private_key.expose(),
                "no client private key provided",
            ),
            (
                account.private_key_id.as_str(),
                "no client private key ID provided",
            ),
        ];
        if let Some((_, problem)) = parts.iter().find(|(part, _)| part.is_empty()) {
            return Err(unusable(*problem));
        }

        Self::with_key(
            &account.client_email,
            &account.private_key_id,
            account.private_key.expose(),
            scopes,
        )
    }

    pub(super) fn with_key(
        email: &str,
        key_id: &str,
        private_key: &str,
        scopes: &[&str],
    ) -> Result<Self, CredentialsError> {
        let text = Zeroizing::new(private_key.replace("\\n", "\n"));
        let der = pem::private_key(text.as_bytes(), None)
            .map_err(|error| unusable(format!("the private key cannot be used: {error}")))?;

        Ok(Self {
            email: email.to_owned(),
            key_id: key_id.to_owned(),
            key: rsa_key(der)?,
            scope: scopes.join(" "),
        })
    }

    pub(super) fn issue(&self) -> Result<IssuedToken, RemoteError> {
        let now = Timestamp::now().seconds - CLOCK_TOLERANCE_SECONDS;
        let lifetime = LIFETIME.as_secs().try_into().unwrap_or(i64::MAX);

        let header = Header {
            alg: "RS256",
            typ: "JWT",
            kid: &self.key_id,
        };
        let claims = Claims {
            iss: &self.email,
            sub: &self.email,
            scope: &self.scope,
            iat: now,
            exp: now.saturating_add(lifetime),
        };
        let mut token = format!(
            "{}.{}",
            encode_jwt_part(&header)?,
            encode_jwt_part(&claims)?
        );

        let mut signature = vec![0; self.key.public_modulus_len()];
        self.key
            .sign(
                &RSA_PKCS1_SHA256,
                &SystemRandom::new(),
                token.as_bytes(),
                &mut signature,
            )
            .map_err(|_| RemoteError::Unusable("failed to sign with the private key".to_owned()))?;

        // Reserve space for the signature, so that no reallocation leaves a copy of the complete
        // token in memory.
        token.reserve(1 + signature.len().div_ceil(3) * 4);
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(&signature, &mut token);

        Ok(IssuedToken {
            secret: SecretString::new(token),
            lifetime: Some(LIFETIME),
            renewable: false,
        })
    }
}

fn rsa_key(mut der: PrivateKeyDer<'static>) -> Result<KeyPair, CredentialsError> {
    let key = match &der {
        PrivateKeyDer::Pkcs8(key) => KeyPair::from_pkcs8(key.secret_pkcs8_der()),
        PrivateKeyDer::Pkcs1(key) => KeyPair::from_der(key.secret_pkcs1_der()),
        _ => return Err(unusable("the private key is not an RSA key")),
    };
    der.zeroize();
    key.map_err(|error| unusable(format!("the private key is not a usable RSA key: {error}")))
}

fn encode_jwt_part(part: &impl Serialize) -> Result<String, RemoteError> {
    let json =
        serde_json::to_vec(part).map_err(|error| RemoteError::Unusable(error.to_string()))?;
    Ok(URL_SAFE_NO_PAD.encode(json))
}
