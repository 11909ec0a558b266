//! Tests of the key operations on an in-memory keystore: results, errors, and the single audit
//! record of each request.

mod aws_secrets;
mod by_size;
mod central;
mod changes;
mod encryption;
mod errors;
mod listing;
mod permission;
mod versions;

use std::sync::Arc;
use std::time::Instant;

use keswick_access::audit::test_recorder::CapturingAuditSink;
use keswick_access::authz::Authorizer;
use keswick_access::authz::policy_set::PolicySet;
use keswick_access::{
    Access, AuthenticationError, Failure as _, Guard, Peer, Request, RequestInfo,
};
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_base::tasks::published::Published;
use keswick_base::trace::RequestTrace;
use keswick_crypto::key_version::KeyVersion;
use keswick_keystore::KeyStore;
use keswick_keystore::testing::fault_store::FaultStore;
use keswick_telemetry::metrics::{Format, Metrics, NodeStats};
use keswick_telemetry::process::Uptime;
use keswick_wire::key::KeyDescription;
use tokio::runtime::Handle;
use tracing::Span;

use crate::cache::KeyCache;
use crate::gateway::KeystoreHandle;
use crate::{
    Create, Decrypt, Delete, Describe, Encrypt, Generate, Hmac, Import, KeyError, KeyRequest, Keys,
    List, Listing, Permission, Rewrap, Rotate,
};

/// The status and message that the client receives.
type ClientResponse = (u16, String);

/// A minimal front end for the operations. `root` is the admin, and `app` may encrypt with `key-…`.
struct TestFrontEnd {
    keys: Keys,
    guard: Guard,
    cache: KeyCache,
    metrics: Arc<Metrics>,
    recorder: CapturingAuditSink,
}

impl TestFrontEnd {
    /// Creates a front end with an empty keystore that can be made to fail.
    fn new() -> (Arc<FaultStore>, Self) {
        let store = FaultStore::new();
        (
            Arc::clone(&store),
            Self::with_store(store, /* audit_capacity */ 10),
        )
    }

    /// Creates a front end for `store` that can queue `audit_capacity` audit events.
    fn with_store(store: Arc<dyn KeyStore>, audit_capacity: usize) -> Self {
        let recorder = CapturingAuditSink::start(audit_capacity);
        let allow = vec!["/v1/key/encrypt/key-*".to_owned()];
        let deny = Vec::new();
        let identities = vec!["app".into()];
        let app_policy = ("app".to_owned(), allow, deny, identities);
        let policies = PolicySet::new("root".into(), Timestamp::ZERO, [app_policy].into_iter());
        let policies = Published::new(policies.expect("policies"));
        let gateway = KeystoreHandle::new(store, Handle::current());
        let authorizer = Authorizer::new(policies);
        let guard = Guard::new(authorizer, recorder.sink(), Handle::current());
        let metrics = Metrics::new(Uptime::start(), std::iter::empty());
        metrics.set_max_counted_keys(10);
        let (cache, metrics) = (KeyCache::new(gateway), Arc::new(metrics));
        Self {
            keys: Keys::new(cache.clone(), guard.clone(), Arc::clone(&metrics)),
            guard,
            cache,
            metrics,
            recorder,
        }
    }

    /// Creates a front end whose keystore has the key `key`, created by `root`.
    async fn with_key() -> (Arc<FaultStore>, Self) {
        let (store, mut front_end) = Self::new();
        front_end.create("key").await.expect("created");
        let event = "secret key 'key' created, /v1/key/create/key, root";
        assert_eq!(front_end.recorder.event().await, event);
        (store, front_end)
    }

    /// Creates a request that has not been authorized yet.
    fn receive<'a, R: KeyRequest>(&'a self, peer: &'a Peer, name: &str) -> Request<'a> {
        let path = R::OPERATION.path_of(name);
        self.guard.receive(RequestInfo {
            method: "PUT",
            key_at: R::OPERATION.key_name_offset(&path),
            path: path.into(),
            is_status_only: false,
            works_without_quorum: false,
            peer,
            trace: RequestTrace::begin(None),
            span: Span::none(),
            received: Instant::now(),
        })
    }

    /// Processes a request from `identity` the way a front end does.
    async fn send_request<R: KeyRequest, T>(
        &self,
        identity: &str,
        name: &str,
        call: impl AsyncFnOnce(Permission<'_, R>) -> Result<T, KeyError>,
    ) -> Result<T, ClientResponse> {
        let peer = peer(identity);
        let mut request = self.receive::<R>(&peer, name);

        let process = async {
            self.guard.check(&mut request, Access::Authorized)?;
            let output = call(Permission::of(&request)?).await?;
            request.succeeded(200).await?;
            Ok::<T, KeyError>(output)
        };
        let result = process.await;

        result.map_err(|error| {
            request.failed(&error);
            assert_eq!(error.status(), error.status_and_message().0);
            client_response(&error)
        })
    }

    async fn create(&self, name: &str) -> Result<(), ClientResponse> {
        let create =
            async |permission: Permission<'_, Create>| self.keys.change(permission, Create).await;
        self.send_request("root", name, create).await.map(drop)
    }

    async fn import(&self, name: &str, algorithm: &str, key: &[u8]) -> Result<(), ClientResponse> {
        let import = Import {
            algorithm: algorithm.to_owned(),
            key: SecretBytes::new(key.to_vec()),
        };
        let call =
            async |permission: Permission<'_, Import>| self.keys.change(permission, import).await;
        self.send_request("root", name, call).await.map(drop)
    }

    async fn delete(&self, name: &str) -> Result<(), ClientResponse> {
        let delete = async |permission: Permission<'_, Delete>| {
            self.keys
                .change(
                    permission,
                    Delete {
                        only_if_restorable: false,
                    },
                )
                .await
        };
        self.send_request("root", name, delete).await.map(drop)
    }

    async fn describe(&self, name: &str) -> Result<KeyDescription, ClientResponse> {
        let describe = async |permission: Permission<'_, Describe>| {
            self.keys
                .describe(permission, /* with_versions */ true)
                .await
        };
        self.send_request("root", name, describe).await
    }

    async fn rotate(&self, name: &str) -> Result<u32, ClientResponse> {
        let rotate =
            async |permission: Permission<'_, Rotate>| self.keys.change(permission, Rotate).await;
        Ok(self.send_request("root", name, rotate).await?.version)
    }

    async fn rewrap(
        &self,
        name: &str,
        sealed: &[u8],
        context: &[u8],
    ) -> Result<Vec<u8>, ClientResponse> {
        let rewrap = Rewrap {
            ciphertext: sealed.to_vec(),
            context: context.to_vec(),
        };
        let call =
            async |permission: Permission<'_, Rewrap>| self.keys.use_key(permission, rewrap).await;
        Ok(self.send_request("root", name, call).await?.ciphertext)
    }

    async fn list(&self, pattern: &str) -> Result<Listing, ClientResponse> {
        let list = async |permission: Permission<'_, List>| self.keys.list(permission).await;
        self.send_request("root", pattern, list).await
    }

    async fn encrypt(
        &self,
        name: &str,
        text: &[u8],
        context: &[u8],
    ) -> Result<Vec<u8>, ClientResponse> {
        self.encrypt_as("root", name, text, context).await
    }

    async fn encrypt_as(
        &self,
        identity: &str,
        name: &str,
        text: &[u8],
        context: &[u8],
    ) -> Result<Vec<u8>, ClientResponse> {
        let encrypt = Encrypt {
            plaintext: SecretBytes::new(text.to_vec()),
            context: context.to_vec(),
        };
        let call = async |permission: Permission<'_, Encrypt>| {
            self.keys.use_key(permission, encrypt).await
        };
        Ok(self.send_request(identity, name, call).await?.ciphertext)
    }

    async fn decrypt(
        &self,
        name: &str,
        sealed: &[u8],
        context: &[u8],
    ) -> Result<Vec<u8>, ClientResponse> {
        let decrypt = Decrypt {
            ciphertext: sealed.to_vec(),
            context: context.to_vec(),
        };
        let call = async |permission: Permission<'_, Decrypt>| {
            self.keys.use_key(permission, decrypt).await
        };
        let decrypted = self.send_request("root", name, call).await?;
        Ok(decrypted.plaintext.expose().to_vec())
    }

    /// Generates a data key and returns its plaintext and ciphertext.
    async fn generate(
        &self,
        name: &str,
        context: &[u8],
    ) -> Result<(Vec<u8>, Vec<u8>), ClientResponse> {
        let generate = Generate {
            context: context.to_vec(),
        };
        let call = async |permission: Permission<'_, Generate>| {
            self.keys.use_key(permission, generate).await
        };
        let key = self.send_request("root", name, call).await?;
        Ok((key.plaintext.to_vec(), key.ciphertext))
    }

    async fn hmac(&self, name: &str, message: &[u8]) -> Result<[u8; 32], ClientResponse> {
        let hmac = Hmac {
            message: message.to_vec(),
        };
        let call =
            async |permission: Permission<'_, Hmac>| self.keys.use_key(permission, hmac).await;
        Ok(self.send_request("root", name, call).await?.sum)
    }

    /// Returns how often the key `name` was used according to the metrics.
    fn uses(&self, name: &str) -> Option<String> {
        let metrics = self.metrics.snapshot(&NodeStats::default());
        let text = metrics.render(Format::Text).expect("metrics");
        let start = format!("kes_key_uses_total{{key=\"{name}\"}} ");
        text.lines()
            .find_map(|line| line.strip_prefix(&start).map(str::to_owned))
    }
}

fn peer(identity: &str) -> Peer {
    Peer {
        ip: Some([192, 0, 2, 7].into()),
        identity: match identity {
            "" => Err(AuthenticationError::NoCertificate),
            identity => Ok(Identity::from(identity)),
        },
    }
}

fn client_response(error: &KeyError) -> ClientResponse {
    let (status, text) = error.status_and_message();
    (status, text.into_owned())
}

fn refused(status: u16, text: &str) -> ClientResponse {
    (status, text.to_owned())
}

fn name(name: &str) -> KeyName<'_> {
    KeyName::parse(name).expect("a name")
}

/// Reads and decodes `key` directly from the keystore.
async fn stored_key(store: &FaultStore, key: &str) -> KeyVersion {
    let value = store.get(name(key)).await.expect("a value");
    KeyVersion::decode(value.expose()).expect("a key")
}
