//! Chooses the address at which a node is dialed, and limits the time for each attempt.
//!
//! An [`Absence`] is the reason why a node is unreachable: a cause, and a text for the operator.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::absence::{Absence, AbsenceCause};
use keswick_resolver::{Resolver, split_address};
use keswick_storage::NodeId;

use super::DialAddressMapper;
use crate::limits::CLUSTER_CONNECT_TIMEOUT;
use crate::transport::channel::{Connection, Connector, DialError};
use crate::transport::tls::ClusterTls;

/// The address to connect to, and the node expected there.
#[derive(Clone)]
pub(super) struct Route {
    pub(super) tls: ClusterTls,
    pub(super) connector: Arc<dyn Connector>,
    /// Translates `address` into the address to dial, and may know a fallback address.
    pub(super) map: Arc<dyn DialAddressMapper>,
    /// ID that the peer must prove. `None` accepts any node of the cluster.
    pub(super) expected: Option<NodeId>,
    pub(super) address: String,
}

impl Route {
    /// Opens a connection, trying the fallback address if the first one fails. Each attempt is
    /// limited to [`CLUSTER_CONNECT_TIMEOUT`].
    pub(super) async fn open(&self) -> Result<Connection, DialError> {
        let result = self
            .open_with_timeout(&self.map.dial_address(&self.address))
            .await;
        match (result, self.map.moved_to(&self.address)) {
            (Err(error), Some(fallback)) => self
                .open_with_timeout(&self.map.dial_address(&fallback))
                .await
                .or(Err(error)),
            (result, _) => result,
        }
    }

    /// Resolves the host name in advance, so that slow DNS doesn't make a short status call time
    /// out and the node look stopped.
    pub(super) async fn prefetch(&self) {
        self.connector
            .prefetch(&self.map.dial_address(&self.address))
            .await;
    }

    /// Returns the reason for a failed connection, with the error of the lookup if there is one.
    pub(super) fn explain(&self, error: &DialError) -> Absence {
        self.with_lookup_error(error.cause().with_text(error.to_string()))
    }

    /// Describes that no connection was opened within `timeout`.
    pub(super) fn explain_timeout(&self, timeout: Duration) -> Absence {
        self.with_lookup_error(format!("no connection within {timeout:?}").into())
    }

    /// Adds the DNS error of the node's host name to `absence`, if there is one.
    fn with_lookup_error(&self, absence: Absence) -> Absence {
        let address = self.map.dial_address(&self.address);
        let Ok((host, _)) = split_address(&address) else {
            return absence;
        };

        let resolver = Resolver::system();
        let cause = match absence.cause {
            AbsenceCause::Other if resolver.error_of(host).is_some() => AbsenceCause::Lookup,
            cause => cause,
        };
        cause.with_text(resolver.explain(host, absence.text))
    }

    async fn open_with_timeout(&self, address: &str) -> Result<Connection, DialError> {
        let attempt = self.connector.connect(address, &self.tls, self.expected);
        match tokio::time::timeout(CLUSTER_CONNECT_TIMEOUT, attempt).await {
            Ok(result) => result,
            Err(_elapsed) => Err(DialError::Late(address.to_owned())),
        }
    }
}
