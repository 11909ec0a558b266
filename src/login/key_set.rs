//! Fetches and caches the JSON Web Key Set of an issuer.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use keswick_base::tasks::task;
use keswick_base::text::printable::truncate;
use keswick_http_client::{RemoteError, Request};
use reqwest::{Method, Url};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::error::LoginError;
use crate::issuer_client::{IssuerClient, parse_url};
use crate::public_key::PublicKey;
use crate::rate_limit::RateLimit;

/// How long fetched keys are trusted while the issuer is unavailable.
const KEY_AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Number of fetches that JWTs with unknown keys may cause at once.
const FETCH_BURST: u32 = 5;

/// Interval at which JWTs with unknown keys may cause further fetches.
const FETCH_INTERVAL: Duration = Duration::from_secs(5);

const DENIAL_ADVICE: &str = "the issuer requires a valid token in 'token_file'";

/// The public keys that an issuer publishes.
pub(crate) struct RemoteKeySet {
    pub(crate) client: IssuerClient,
    /// Name of the issuer if the client's address is that of a discovery document, and `None` if it
    /// is that of the keys.
    discovered_issuer: Option<String>,
    /// The last valid keys, and when they were fetched.
    keys: ArcSwapOption<(Arc<[PublicKey]>, Instant)>,
    /// When the last fetch began. Locked during a fetch.
    last_fetch: Arc<Mutex<Option<Instant>>>,
    login_fetches: RateLimit,
}

impl RemoteKeySet {
    pub(crate) fn new(client: IssuerClient, discovered_issuer: Option<String>) -> Arc<Self> {
        Arc::new(Self {
            client,
            discovered_issuer,
            keys: ArcSwapOption::empty(),
            last_fetch: Arc::default(),
            login_fetches: RateLimit::new(FETCH_BURST, FETCH_INTERVAL),
        })
    }

    /// Returns the cached keys, which are empty before the first fetch and after a long outage of
    /// the issuer.
    pub(crate) fn cached(&self) -> Arc<[PublicKey]> {
        match self.keys.load().as_deref() {
            Some((keys, fetched_at)) if fetched_at.elapsed() < KEY_AGE_MAX => Arc::clone(keys),
            _ => Arc::default(),
        }
    }

    /// Updates the cache for a JWT whose key it lacks. Fails if the issuer is unavailable or a
    /// limit is reached.
    pub(crate) async fn refresh_for_login(self: &Arc<Self>) -> Result<(), LoginError> {
        let _waiting = self.client.begin_waiting()?;
        let is_fetched = self.refresh(|| self.login_fetches.try_acquire()).await;
        match self.client.problem() {
            None if is_fetched => Ok(()),
            None => Err(LoginError::Unavailable(
                "the key of the JWT is unknown, and too many such JWTs have caused requests to the \
                 issuer"
                    .to_owned(),
            )),
            Some(problem) => Err(LoginError::Unavailable(problem)),
        }
    }

    /// Waits for a fetch that begins after this call, and returns whether there was one. Concurrent
    /// callers share a fetch. A new fetch is only started if `may_fetch` returns true.
    pub(crate) async fn refresh(self: &Arc<Self>, may_fetch: impl FnOnce() -> bool) -> bool {
        let called_at = Instant::now();
        let mut last_fetch = Arc::clone(&self.last_fetch).lock_owned().await;
        // Another caller has begun and finished a fetch while this one waited for the lock.
        if last_fetch.is_some_and(|began| began > called_at) {
            return true;
        }
        if !may_fetch() {
            return false;
        }

        let set = Arc::clone(self);
        // Fetch in a task, so that a client that disconnects doesn't cancel the fetch for other
        // clients.
        let fetch = task::spawn_unsupervised(async move {
            let began = Instant::now();
            if let Ok(keys) = set.client.record(set.fetch().await) {
                set.keys.store(Some(Arc::new((keys, began))));
            }
            *last_fetch = Some(began);
        });
        fetch.await.is_ok()
    }

    async fn fetch(&self) -> Result<Arc<[PublicKey]>, RemoteError> {
        let mut document = self.get(self.client.address()).await?;
        if let Some(issuer) = &self.discovered_issuer {
            document = self.get(&self.key_set_url(&document, issuer)?).await?;
        }

        let keys = document["keys"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(PublicKey::from_jwk)
            .collect::<Arc<[_]>>();
        if keys.is_empty() {
            return Err(RemoteError::Malformed(
                "its key set has no supported key for signatures".to_owned(),
            ));
        }
        Ok(keys)
    }

    /// Returns the URL of the key set from the OpenID `discovery` document, which must be that of
    /// `issuer`.
    fn key_set_url(&self, discovery: &Value, issuer: &str) -> Result<Url, RemoteError> {
        let text = |name: &str| discovery[name].as_str().unwrap_or_default();
        if text("issuer") != issuer {
            let other = truncate(text("issuer"), 200);
            return Err(RemoteError::Malformed(format!(
                "its discovery document is for the issuer {other:?}"
            )));
        }

        // A document that came over HTTPS must not lead to plain HTTP.
        let own_scheme = self.client.address().scheme();
        let is_no_downgrade = |url: &Url| url.scheme() == "https" || url.scheme() == own_scheme;
        parse_url(text("jwks_uri"))
            .ok()
            .filter(is_no_downgrade)
            .ok_or_else(|| {
                RemoteError::Malformed(
                    "its discovery document has no https:// URL in 'jwks_uri'".to_owned(),
                )
            })
    }

    async fn get(&self, url: &Url) -> Result<Value, RemoteError> {
        let query = url
            .query()
            .map(|query| format!("?{query}"))
            .unwrap_or_default();
        let request = Request::new(Method::GET, format!("{}{query}", url.path()));
        let server = url
            .join("/")
            .map_err(|error| RemoteError::Unusable(error.to_string()))?;

        self.client.call(&server, request, DENIAL_ADVICE).await
    }
}

#[cfg(test)]
mod tests {
    use keswick_test_services::server::{FakeResponse, FakeServer};
    use serde_json::json;

    use super::*;
    use crate::settings::IssuerAccess;

    #[tokio::test]
    async fn another_server_gets_no_token_and_its_keys_expire() {
        // Only the last key is usable. The others are symmetric, for encryption, or name an
        // algorithm of another key type.
        let keys = FakeServer::start(|request| match request.header("authorization") {
            Some(_) => FakeResponse::empty(500),
            None => FakeResponse::json(
                200,
                &json!({"keys": [
                    {"kty": "oct", "k": "AAAA"},
                    {"kty": "OKP", "crv": "Ed25519", "x": "AAAA", "use": "enc"},
                    {"kty": "OKP", "crv": "Ed25519", "x": "AAAA", "alg": "HS256"},
                    {"kty": "OKP", "crv": "Ed25519", "x": "AAAA"},
                ]}),
            ),
        });

        let document = json!({"issuer": "name", "jwks_uri": keys.url()});
        let issuer = FakeServer::start(move |request| match request.header("authorization") {
            Some("Bearer own") => FakeResponse::json(200, &document),
            _ => FakeResponse::empty(403),
        });

        let token = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&token, "own\r\n").expect("written");
        let access = IssuerAccess {
            ca: None,
            token_file: Some(token.path().to_owned()),
        };
        let key_set_for = |name: &str| {
            let client = IssuerClient::new(&parse_url(&issuer.url()).expect("a URL"), &access);
            RemoteKeySet::new(client.expect("a client"), Some(name.to_owned()))
        };

        let error = key_set_for("name/")
            .refresh_for_login()
            .await
            .expect_err("another issuer");
        assert!(
            error.to_string().ends_with("is for the issuer \"name\""),
            "{error}"
        );

        let set = key_set_for("name");
        assert_eq!(
            (set.refresh_for_login().await, set.cached().len()),
            (Ok(()), 1)
        );

        tokio::time::pause();
        tokio::time::advance(KEY_AGE_MAX).await;
        assert!(set.cached().is_empty());
    }
}
