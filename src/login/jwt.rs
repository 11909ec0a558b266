//! The login method `jwt`: this server verifies the signature and the claims itself.

use std::sync::Arc;

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{AlgorithmFamily, Header, Validation};
use keswick_base::clock::Timestamp;
use keswick_base::os::watched_files::Reloaded;
use serde_json::Value;

use crate::error::LoginError;
use crate::issuer_client::IssuerClient;
use crate::key_set::RemoteKeySet;
use crate::public_key::{self, PublicKey};
use crate::role::Role;
use crate::settings::KeyLocation;

/// Tolerated difference between the clocks of the issuer and of this server, in seconds.
const CLOCK_TOLERANCE: u32 = 60;

const NOT_YET_VALID: &str = "the JWT is not valid yet; check the clocks";

/// Verifies the JWTs of one issuer.
pub(crate) struct JwtVerifier {
    issuer: String,
    keys: Keys,
}

enum Keys {
    Files(Reloaded<Arc<[PublicKey]>>),
    Remote(Arc<RemoteKeySet>),
}

impl JwtVerifier {
    /// Reads the files of `location`, without contacting the issuer.
    pub(crate) fn new(issuer: &str, location: &KeyLocation) -> Result<Self, String> {
        let keys = match location.clone() {
            KeyLocation::Files(paths) => {
                let keys = Reloaded::new(paths.clone(), move || {
                    public_key::read_files(&paths).map(Arc::from)
                });
                Keys::Files(keys.map_err(|error| format!("public_keys: {error}"))?)
            }
            KeyLocation::KeySet(url, access) => {
                Keys::Remote(RemoteKeySet::new(IssuerClient::new(&url, &access)?, None))
            }
            KeyLocation::Discovery(url, access) => Keys::Remote(RemoteKeySet::new(
                IssuerClient::new(&url, &access)?,
                Some(issuer.to_owned()),
            )),
        };

        Ok(Self {
            issuer: issuer.to_owned(),
            keys,
        })
    }

    /// Returns the issuer's key set, or `None` if the keys are in files.
    pub(crate) fn remote_keys(&self) -> Option<&Arc<RemoteKeySet>> {
        match &self.keys {
            Keys::Files(_) => None,
            Keys::Remote(set) => Some(set),
        }
    }

    /// Verifies the signature, issuer, audience and times of `jwt`, and returns its claims.
    pub(crate) async fn verify(&self, jwt: &str, role: &Role) -> Result<Value, LoginError> {
        let header = parse_header(jwt)?;
        let keys = match &self.keys {
            Keys::Files(files) => files.current(),
            Keys::Remote(set) => set.cached(),
        };

        let mut claims = self.decode(jwt, &header, &keys, role)?;
        if claims.is_none()
            && let Some(set) = self.remote_keys()
        {
            // No cached key has signed the JWT. The issuer may have a new key, even under a known
            // key ID, so fetch its keys and try again.
            let refresh_result = set.refresh_for_login().await;
            claims = self.decode(jwt, &header, &set.cached(), role)?;
            if claims.is_none() {
                // If the refresh has failed, the JWT may be valid: report that failure instead.
                refresh_result?;
            }
        }
        let claims = claims.ok_or_else(|| {
            LoginError::Rejected(format!(
                "no key of the issuer verifies the signature with the algorithm {:?}",
                header.alg
            ))
        })?;

        let latest_issue_time = Timestamp::now().seconds + i64::from(CLOCK_TOLERANCE);
        match claims["iat"].as_f64() {
            Some(issued_at) if issued_at > latest_issue_time as f64 => {
                Err(LoginError::rejected(NOT_YET_VALID))
            }
            _ => Ok(claims),
        }
    }

    /// Returns the claims of `jwt`, or `None` if none of `keys` has signed it. Fails if a
    /// registered claim is wrong.
    fn decode(
        &self,
        jwt: &str,
        header: &Header,
        keys: &[PublicKey],
        role: &Role,
    ) -> Result<Option<Value>, LoginError> {
        let mut validation = Validation::new(header.alg);
        validation.set_required_spec_claims(&["exp", "iss", "aud"]);
        validation.set_issuer(&[&self.issuer]);
        validation.set_audience(role.audience.as_slice());
        validation.validate_nbf = true;
        validation.leeway = CLOCK_TOLERANCE.into();

        for key in keys.iter().filter(|key| key.fits(header)) {
            match jsonwebtoken::decode::<Value>(jwt, &key.key, &validation) {
                Ok(token) if token.claims["iss"].is_string() => return Ok(Some(token.claims)),
                // The library also accepts a list of issuers, which this server doesn't.
                Ok(_) => return Err(self.rejection(ErrorKind::InvalidIssuer)),
                // Another key may have signed the JWT.
                Err(error) if matches!(error.kind(), ErrorKind::InvalidSignature) => {}
                Err(error) => return Err(self.rejection(error.into_kind())),
            }
        }

        Ok(None)
    }

    /// Converts an error of the JWT library into a rejection that doesn't quote the JWT.
    fn rejection(&self, error: ErrorKind) -> LoginError {
        LoginError::Rejected(match error {
            ErrorKind::ExpiredSignature => "the JWT has expired".to_owned(),
            ErrorKind::ImmatureSignature => NOT_YET_VALID.to_owned(),
            ErrorKind::InvalidIssuer => {
                format!("the issuer of the JWT is not exactly '{}'", self.issuer)
            }
            ErrorKind::InvalidAudience => "the JWT is not for the audience of the role".to_owned(),
            ErrorKind::MissingRequiredClaim(name) | ErrorKind::InvalidClaimFormat(name) => {
                format!("the claim '{name}' is missing or malformed")
            }
            // Other errors of the library may quote the JWT.
            _ => "the JWT is malformed".to_owned(),
        })
    }
}

/// Parses the header of `jwt`, and rejects what no key could make acceptable. Keys and URLs in the
/// header are ignored.
fn parse_header(jwt: &str) -> Result<Header, LoginError> {
    let reason = match jsonwebtoken::decode_header(jwt) {
        Err(_) => "the JWT is malformed, or its algorithm is not supported",
        Ok(header) if header.alg.family() == AlgorithmFamily::Hmac => {
            "the algorithm of the JWT is not supported, because it uses a shared secret"
        }
        Ok(header) if header.crit.is_some() => "the JWT requires an extension ('crit')",
        Ok(header) => return Ok(header),
    };
    Err(LoginError::rejected(reason))
}
