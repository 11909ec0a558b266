//! A temporary HTTPS server for a node that must wait before it can finish its startup, for example
//! until [key shares](keswick_crypto::at_rest::KeyShare) are entered or the keystore responds. It
//! accepts key shares, reports its status, and responds to all other requests with 503.
//!
//! A cluster node is [sealed](keswick_base::phase::Phase::Sealed) while it waits.
//!
//! The real server takes over the same socket when the start is complete. The cluster port of a
//! sealed node only gives members the key shares that were entered (`raft::transport::key_shares`).

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use futures_util::future::BoxFuture;
use keswick_access::authz::policy_set::PolicySet;
use keswick_access::authz::{Authorizer, ClusterPolicySource};
use keswick_api::ingress::actor::IngressActor;
use keswick_api::ingress::messages::Drain;
use keswick_api::ingress::tls::TlsState;
use keswick_api::{Api, DrainSignal};
use keswick_base::limits::SHUTDOWN_GRACE;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_base::tasks::published::Published;
use keswick_cluster::KeyShareCollector;
use keswick_http_client::CircuitView;
use keswick_keys::cache::KeyCache;
use keswick_keys::gateway::KeystoreHandle;
use keswick_keystore::command::{ChangeOutcome, KeyCommand};
use keswick_keystore::fs::AsyncDirectory;
use keswick_keystore::unavailable::cluster_unavailable;
use keswick_keystore::{
    Extension, KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreError, StoreFuture,
};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::error::NodeError;
use crate::https_server::serve;

/// What blocks the startup of a node.
pub(crate) enum BlockedStartup {
    /// The node of a cluster lacks its root key or disk space. The collector has the details.
    Cluster(KeyShareCollector),
    /// The keystore of a single server is unavailable.
    Keystore(Arc<dyn KeyStore>),
}

/// HTTPS server of a node whose startup is blocked. Stops when dropped, or gracefully with
/// [`Self::stop`].
pub(crate) struct StartupServer {
    ingress: Addr<IngressActor>,
    draining: DrainSignal,
}

impl StartupServer {
    /// Starts serving on a clone of `listener`, so that the started node can keep using the socket.
    /// `watch` stops the node if the server's actor dies. `context` builds the API context from an
    /// authorizer, a key cache and the drain signal.
    ///
    /// # Errors
    ///
    /// [`NodeError::System`] if the socket can't be used.
    pub(crate) fn start(
        listener: &TcpListener,
        tls: Published<TlsState>,
        policies: &PolicySet,
        blocked: BlockedStartup,
        watch: ActorExitGuard,
        context: impl FnOnce(Authorizer, KeyCache, keswick_api::Draining) -> keswick_api::Context,
    ) -> Result<Self, NodeError> {
        let listener = listener.try_clone().map_err(|source| NodeError::System {
            what: "the listening socket",
            source,
        })?;

        let authorizer = Authorizer::new(Published::new(policies.clone()));
        let (store, share_collector): (Arc<dyn KeyStore>, _) = match blocked {
            BlockedStartup::Cluster(holders) => {
                // The node knows the configured policies, but not the ones stored in the cluster.
                authorizer.set_policy_source(SealedPolicyPlaceholder);
                (Arc::new(SealedKeyStore(holders.clone())), Some(holders))
            }
            BlockedStartup::Keystore(store) => (store, None),
        };

        let gateway = KeystoreHandle::new(store, Handle::current());
        let (draining, drain_receiver) = keswick_api::drain_signal();
        let api = Api::new(keswick_api::Context {
            share_collector,
            ..context(authorizer, KeyCache::new(gateway), drain_receiver)
        });

        Ok(Self {
            ingress: serve(listener.into(), api, tls, watch)?,
            draining,
        })
    }

    /// Drains the requests in flight and stops accepting connections. New clients are then served
    /// by the started node.
    pub(crate) async fn stop(self) {
        self.draining.begin();
        let (reply, drained) = oneshot::channel();
        if self.ingress.try_send(Drain { reply }).is_ok() {
            // Ignore the result: the startup continues even if requests are still in flight.
            let _ = tokio::time::timeout(SHUTDOWN_GRACE, drained).await;
        }
    }
}

/// Stands in for the cluster's policies, which this node can't read while it is sealed. It reports
/// them as outdated and never catches up, so only the configured policies can allow a request.
struct SealedPolicyPlaceholder;

impl ClusterPolicySource for SealedPolicyPlaceholder {
    fn is_outdated(&self) -> bool {
        true
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(false))
    }
}

/// Keystore of a sealed node, which rejects every request as unavailable.
struct SealedKeyStore(KeyShareCollector);

impl SealedKeyStore {
    fn sealed<T: Send + 'static>(&self) -> StoreFuture<'_, T> {
        let error = cluster_unavailable(self.0.sealed());
        Box::pin(std::future::ready(Err(error)))
    }
}

impl KeyStore for SealedKeyStore {
    fn describe(&self) -> StoreDescription {
        StoreDescription::new(StoreDescription::CLUSTER, "sealed".to_owned())
    }

    fn properties(&self) -> KeystoreGuarantees {
        KeystoreGuarantees::STRICT
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        self.sealed()
    }

    fn change<'a>(&'a self, _: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        self.sealed()
    }

    fn get<'a>(&'a self, _: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        self.sealed()
    }

    fn list<'a>(&'a self, _: &'a str, _: Option<&'a str>, _: usize) -> StoreFuture<'a, Page> {
        self.sealed()
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        Box::pin(std::future::ready(Ok::<_, StoreError>(())))
    }

    fn extension(&self) -> Extension<'_> {
        Extension::None
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        None
    }

    fn circuit(&self) -> Option<CircuitView> {
        None
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        self.get(name)
    }
}
