//! Chooses the address at which a node is dialed, and limits the time for each attempt.

use std::sync::Arc;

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
    pub(super) map: Arc<dyn DialAddressMapper>,
    /// ID that the peer must prove. `None` accepts any node of the cluster.
    pub(super) expected: Option<NodeId>,
    pub(super) address: String,
}

impl Route {
    /// Opens a connection, trying the fallback address if the first one fails. Each attempt is
    /// limited to [`CLUSTER_CONNECT_TIMEOUT`].
    pub(super) async fn open(&self) -> Result<Connection, DialError> {
        let opened = self.open_with_timeout(&self.map.route(&self.address)).await;
        match (opened, self.map.moved_to(&self.address)) {
            (Err(error), Some(other)) => self
                .open_with_timeout(&self.map.route(&other))
                .await
                .or(Err(error)),
            (opened, _) => opened,
        }
    }

    async fn open_with_timeout(&self, address: &str) -> Result<Connection, DialError> {
        let opened = self.connector.connect(address, &self.tls, self.expected);
        match tokio::time::timeout(CLUSTER_CONNECT_TIMEOUT, opened).await {
            Ok(opened) => opened,
            Err(_elapsed) => Err(DialError::Late(address.to_owned())),
        }
    }
}
