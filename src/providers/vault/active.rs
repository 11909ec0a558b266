//! Sends a request to the active Vault node, even if the configured address leads to a standby.
//!
//! Only needed for servers that don't report their [replication progress](super::progress). Servers
//! that do can forward the request themselves.

use std::sync::Arc;

use http::Method;
use keswick_http_client::{HttpClient, RemoteError, RemoteResponse, Request, Token};
use parking_lot::{Mutex, MutexGuard};
use reqwest::Url;

use super::api::{Api, health_request, in_namespace, with_token};
use super::wire::{Health, Leader, NodeRole, extract_error_message};

/// Number of health checks used to detect a standby behind the configured address. They run if the
/// active node can't be reached directly. One is not enough, because a load balancer may pick a
/// different node each time.
const STANDBY_PROBES: usize = 5;

impl Api {
    /// Sends the read-only `request` to the active node.
    pub(super) async fn send_to_active_node(
        &self,
        request: Request,
    ) -> Result<RemoteResponse, RemoteError> {
        let active = ActiveNode {
            client: &self.client,
            setting: "keystore.vault.endpoint",
            // A server tries the address again each time, because it may work later.
            unusable: &UnusableAddress::default(),
        };
        let Some(address) = active.find().await? else {
            return self.call(request).await;
        };

        let request = in_namespace(request, &self.namespace)?;
        let send = |token: Arc<Token>| {
            let request = request.clone();
            let address = &address;
            async move {
                let request = with_token(request, token.expose())?;
                self.client.send_once_to(&request, address).await
            }
        };
        let response = self.session.call(send).await?;

        active.confirm(&address).await?;
        Ok(response)
    }
}

/// The last `api_addr` that could not be used, and the reason. Clones share it, so that a command
/// waits only once for an address that it can't reach.
#[derive(Clone, Default)]
pub struct UnusableAddress(Arc<Mutex<Option<(String, String)>>>);

impl UnusableAddress {
    /// Returns why `address` could not be used, or `None` if that is not known.
    fn reason(&self, address: &str) -> Option<String> {
        let (known, reason) = self.lock().clone()?;
        (known == address).then_some(reason)
    }

    fn lock(&self) -> MutexGuard<'_, Option<(String, String)>> {
        self.0.lock()
    }
}

/// Looks up the active node of the Vault that `client` connects to.
pub(super) struct ActiveNode<'a> {
    pub(super) client: &'a HttpClient,
    /// Name of the setting or flag with the client's address, for error messages.
    pub(super) setting: &'static str,
    pub(super) unusable: &'a UnusableAddress,
}

impl ActiveNode<'_> {
    /// Returns the address of the active node, or `None` if the request can go to the configured
    /// address. That is the case for a single node. It is also the fallback if the active node
    /// can't be reached directly, unless the configured address leads to a standby with stale data.
    pub(super) async fn find(&self) -> Result<Option<Url>, RemoteError> {
        let leader = match self.leader().await {
            // A proxy may allow only the paths that MinIO KES needs, which exclude `sys/leader`.
            Err(error) if error.is_refusal() => {
                self.ensure_no_stale_standby(&error.to_string()).await?;
                return Ok(None);
            }
            leader => leader?,
        };

        if !leader.ha_enabled {
            // Without high availability, this is the only node.
            return Ok(None);
        }
        if leader.leader_address.is_empty() {
            return Err(no_active_node("Vault has no active node at the moment"));
        }

        let advertised = leader.leader_address;
        let reason = match self.unusable.reason(&advertised) {
            Some(reason) => reason,
            None => match self.active_address(&advertised).await {
                Ok(address) => return Ok(Some(address)),
                Err(error) => error.to_string(),
            },
        };
        *self.unusable.lock() = Some((advertised, reason.clone()));

        self.ensure_no_stale_standby(&reason).await?;
        Ok(None)
    }

    /// Checks that the node at `address`, which has just responded, is still active.
    pub(super) async fn confirm(&self, address: &Url) -> Result<(), RemoteError> {
        match self.health(address).await?.role() {
            NodeRole::Active => Ok(()),
            _ => Err(no_active_node("the active node changed during the request")),
        }
    }

    async fn leader(&self) -> Result<Leader, RemoteError> {
        // This endpoint describes the server, so it takes no namespace.
        let request = in_namespace(Request::new(Method::GET, "/v1/sys/leader"), "")?;
        let response = self.client.send(&request).await?;
        match response.status {
            200 => response.json(),
            _ => Err(response.refused("look up the active node", extract_error_message)),
        }
    }

    async fn health(&self, address: &Url) -> Result<Health, RemoteError> {
        self.client
            .send_once_to(&health_request()?, address)
            .await?
            .json()
    }

    /// Validates the address that the active node advertises, because the token will be sent there.
    /// It must lead to the same Vault cluster, and must use TLS if the configured address does.
    async fn active_address(&self, text: &str) -> Result<Url, RemoteError> {
        let unusable = |problem: &str| {
            RemoteError::Unusable(format!("the active node's api_addr, {text}, {problem}"))
        };

        let configured = self.client.preferred_address();
        let address = Url::parse(text).map_err(|_| unusable("is not a URL"))?;
        if address.scheme() != "https" && configured.scheme() == "https" {
            return Err(unusable("is not https"));
        }

        let configured_health = self.health(configured).await?;
        let advertised_health = self.health(&address).await?;
        if configured_health.cluster_id != advertised_health.cluster_id {
            return Err(unusable("leads to a different Vault from this server"));
        }
        Ok(address)
    }

    /// Checks that the configured address doesn't lead to a standby that may serve stale data.
    /// `error` explains why the active node can't be reached directly.
    async fn ensure_no_stale_standby(&self, error: &str) -> Result<(), RemoteError> {
        for _ in 0..STANDBY_PROBES {
            let address = self.client.preferred_address();
            let health = self.health(address).await?;
            match health.role() {
                // Probe again, because a load balancer may pick a standby next time.
                NodeRole::Active => {}
                // This standby forwards all requests instead of serving its own data.
                NodeRole::ForwardingStandby => return Ok(()),
                NodeRole::ReadingStandby => {
                    return Err(no_active_node(&format!(
                        "{error}: a standby that may not have the newest keys yet answers at {}; \
                         let this host reach the active node at its api_addr, or set {} to an \
                         address that always leads to the active node",
                        address.origin().ascii_serialization(),
                        self.setting,
                    )));
                }
            }
        }

        Ok(())
    }
}

/// Builds the error for an unreachable active node. It is a retryable 503, because only that node
/// can confirm whether a key exists.
fn no_active_node(reason: &str) -> RemoteError {
    RemoteError::Refused {
        what: "query the active node".to_owned(),
        status: 503,
        message: reason.to_owned(),
    }
}
