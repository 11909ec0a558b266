//! Encrypts and decrypts with one key on a KES server. The key ID reported to Kubernetes is derived
//! from the key version in use.
//!
//! The provider remembers the version that it has last reported. If a server uses an older version,
//! the provider waits briefly for that server to catch up. If the version still goes back, the
//! newer one may be lost, and the operator gets a warning.

use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use keswick_base::secret::SecretBytes;
use keswick_client::{Client, ClientError};
use keswick_crypto::version_mark::version_of;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

/// Encryption context, which makes the ciphertexts unusable for other purposes.
const CONTEXT: &[u8] = b"kubernetes kms v2";

/// Plaintext that the health check encrypts.
const PROBE: &[u8] = b"kes kubernetes-kms";

/// Total timeout for trying all servers. The Kubernetes API server waits three seconds.
const TIMEOUT: Duration = Duration::from_millis(2400);

/// How long to wait for a lagging server to catch up with the key version last reported to
/// Kubernetes. Also limits the check that the other servers can decrypt a ciphertext.
const LAGGING_SERVER_TIMEOUT: Duration = Duration::from_millis(500);

/// Pause before a lagging server is asked again.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(50);

/// Error from a provider operation.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProviderError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("no server responds in time")]
    TimedOut,
    #[error("no server responds in time; {0}")]
    Lookup(String),
    #[error("the key is being changed: servers do not agree on it")]
    Unsettled,
    #[error("the server decrypts to something else than it has encrypted")]
    Wrong,
}

/// Client for one key on one or more interchangeable KES servers.
pub struct Provider {
    /// One client per server, so that related requests go to the same server.
    servers: Vec<Client>,
    /// Index of the server that last responded.
    preferred: AtomicUsize,
    key: String,
    /// Key version that was last reported to Kubernetes.
    last_reported: Mutex<Option<Version>>,
    /// Warning that a reported key version may be lost, until the operator has been notified.
    loss_warning: Mutex<Option<String>>,
}

/// Identifies a key version. The creation time is included because a cluster that lost its state
/// can reuse a version number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Version {
    /// Creation time of the key, in RFC 3339 format.
    key_created_at: String,
    /// Creation time of the version.
    created_at: String,
    number: u32,
}

impl Version {
    /// Returns whether this is an earlier version of the same key as `other`.
    fn precedes(&self, other: &Self) -> bool {
        self.key_created_at == other.key_created_at && self.number < other.number
    }

    /// Returns whether this is `former`, or a later version of the same key.
    fn continues(&self, former: &Self) -> bool {
        self == former || former.precedes(self)
    }
}

impl Provider {
    /// Creates a provider that uses the key `key` on the servers of `client`.
    pub fn new(client: Client, key: &str) -> Self {
        Self {
            servers: client.servers(),
            preferred: AtomicUsize::new(0),
            key: key.to_owned(),
            last_reported: Mutex::new(None),
            loss_warning: Mutex::new(None),
        }
    }

    /// Checks that the key can encrypt and decrypt. Returns the Kubernetes key ID of the current
    /// key version.
    pub(crate) async fn check(&self) -> Result<String, ProviderError> {
        let health_check = self.call_with_failover(|server| async {
            let (ciphertext, version) = self.encrypt_at(server, PROBE).await?;
            let decrypted = server.decrypt(&self.key, &ciphertext, CONTEXT).await?;
            if decrypted.expose() == PROBE {
                Ok(version)
            } else {
                Err(ProviderError::Wrong)
            }
        });

        let version = health_check.await?;
        Ok(self.report_key_id(version))
    }

    /// Encrypts `plaintext`. Returns the ciphertext and the key ID of the version that was used.
    pub(crate) async fn encrypt(
        &self,
        plaintext: &[u8],
    ) -> Result<(Vec<u8>, String), ProviderError> {
        let (ciphertext, version) = self
            .call_with_failover(|server| self.encrypt_at(server, plaintext))
            .await?;
        self.ensure_all_servers_decrypt(&ciphertext).await?;
        Ok((ciphertext, self.report_key_id(version)))
    }

    /// Decrypts a ciphertext from [`Self::encrypt`]. Works for any version of the key.
    pub(crate) async fn decrypt(&self, ciphertext: &[u8]) -> Result<SecretBytes, ProviderError> {
        self.call_with_failover(|server| async {
            Ok(server.decrypt(&self.key, ciphertext, CONTEXT).await?)
        })
        .await
    }

    /// Runs `call` on one server after another, starting with the one that last responded. Stops at
    /// the first success or refusal, because other servers would refuse too.
    async fn call_with_failover<'a, T, F>(
        &'a self,
        call: impl Fn(&'a Client) -> F,
    ) -> Result<T, ProviderError>
    where
        F: Future<Output = Result<T, ProviderError>>,
    {
        let count = self.servers.len();
        let timeout_per_server = TIMEOUT / u32::try_from(count.max(1)).unwrap_or(u32::MAX);
        let first = self.preferred.load(Ordering::Relaxed);

        let mut problem = ProviderError::TimedOut;
        for index in (first..first + count).map(|index| index % count) {
            match timeout(timeout_per_server, call(&self.servers[index])).await {
                Ok(Err(error)) if !is_final(&error) => problem = error,
                Ok(result) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return result;
                }
                Err(_elapsed) => {}
            }
        }

        // A host name that can't be resolved may explain a timeout.
        let lookup_error = self.servers.iter().flat_map(Client::lookup_errors).next();
        Err(match (problem, lookup_error) {
            (ProviderError::TimedOut, Some(error)) => ProviderError::Lookup(error),
            (problem, _) => problem,
        })
    }

    /// Encrypts `plaintext` on `server`, and returns the ciphertext with its key version. Retries
    /// for a short time while the server uses an older version than the last reported one.
    async fn encrypt_at(
        &self,
        server: &Client,
        plaintext: &[u8],
    ) -> Result<(Vec<u8>, Version), ProviderError> {
        let started_at = Instant::now();
        loop {
            let ciphertext = server.encrypt(&self.key, plaintext, CONTEXT).await?;

            // Fetch the key metadata after encrypting, so that it includes the version that was
            // used.
            let description = server.describe_key_with_versions(&self.key).await?;
            let number = version_of(&ciphertext);
            let listed_version = description
                .versions
                .iter()
                .find(|listed| listed.version == number);
            let created_at = match listed_version {
                Some(listed) => &listed.created_at,
                None => &description.created_at,
            };
            let version = Version {
                created_at: created_at.clone(),
                number,
                key_created_at: description.created_at,
            };

            let is_server_behind = self
                .last_reported
                .lock()
                .as_ref()
                .is_some_and(|reported| version.precedes(reported));
            // Limit the wait: a server may never catch up if it was restored from a snapshot file
            // or is partitioned.
            if !is_server_behind || started_at.elapsed() >= LAGGING_SERVER_TIMEOUT {
                return Ok((ciphertext, version));
            }

            tokio::time::sleep(CATCH_UP_PAUSE).await;
        }
    }

    /// Checks that no server refuses to decrypt `ciphertext`. A stale server could otherwise
    /// encrypt with an already deleted key, which would lose data.
    async fn ensure_all_servers_decrypt(&self, ciphertext: &[u8]) -> Result<(), ProviderError> {
        let checks = self.servers.iter().map(|server| async {
            let decrypted = timeout(
                LAGGING_SERVER_TIMEOUT,
                server.decrypt(&self.key, ciphertext, CONTEXT),
            );
            // A server that doesn't respond doesn't count as refusing.
            matches!(decrypted.await, Ok(Err(error)) if error.is_refusal())
        });

        let refusals = futures_util::future::join_all(checks).await;
        if refusals.contains(&true) {
            return Err(ProviderError::Unsettled);
        }
        Ok(())
    }

    /// Returns the Kubernetes key ID for a key version, and remembers that version as the last one
    /// reported.
    fn report_key_id(&self, version: Version) -> String {
        let key_id = format!("{}/{}/{}", self.key, version.created_at, version.number);
        let mut reported = self.last_reported.lock();
        if let Some(former) = reported.as_ref()
            && !version.continues(former)
        {
            let warning = format!(
                "the key ID went back from {}/{}/{} to {key_id}. If the former version is lost, \
                 only the running API servers can read its Secrets: do not restart them, and see \
                 'A key version is lost' in connect/kubernetes-secrets.md",
                self.key, former.created_at, former.number
            );
            *self.loss_warning.lock() = Some(warning);
        }

        *reported = Some(version);
        key_id
    }

    /// Returns a warning, once, if the servers no longer use the last reported key version or a
    /// later one.
    pub(crate) fn take_loss_warning(&self) -> Option<String> {
        self.loss_warning.lock().take()
    }
}

/// Returns whether another server would fail the same way.
fn is_final(error: &ProviderError) -> bool {
    match error {
        ProviderError::Client(error) => error.is_refusal(),
        ProviderError::Wrong => true,
        ProviderError::TimedOut | ProviderError::Lookup(_) | ProviderError::Unsettled => false,
    }
}
