//! The connections to a service: pools for first attempts, and new connections for retries.
//!
//! A connection is served by the runtime that has opened it, and each HTTP worker is a runtime. A
//! request from another one would wake that thread twice, so each runtime has its own pool.

use std::sync::Arc;
use std::time::Duration;

use keswick_resolver::{HttpResolver, Security};
use parking_lot::Mutex;
use reqwest::Client;
use reqwest::redirect::Policy;
use tokio::runtime::{self, Handle};

use crate::client::ClientSettings;
use crate::http_proxy;
use crate::tls::options::SetUpError;

/// How long an idle connection to an external keystore is kept.
const REMOTE_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The kind of connection on which a request is sent.
#[derive(Clone, Copy)]
pub(crate) enum Connection {
    /// An idle connection from the pool, if there is one.
    Pooled,
    /// A newly opened connection.
    Fresh,
}

/// The connections that one runtime reuses.
struct Pool {
    runtime: runtime::Id,
    /// Each request in flight holds a reference.
    client: Arc<Client>,
    /// Highest number of concurrent requests so far, and thus of connections to one address.
    size: usize,
}

impl Pool {
    fn requests(&self) -> usize {
        Arc::strong_count(&self.client) - 1
    }

    fn has_idle_connection(&self) -> bool {
        self.requests() < self.size
    }
}

/// The HTTP clients for one service.
pub(crate) struct Connections {
    tls: rustls::ClientConfig,
    /// The pools, whose sizes share the limit [`ClientSettings::requests_max`].
    pools: Mutex<Vec<Pool>>,
    /// Client that opens a new connection for each request, which a load balancer can send to
    /// another server.
    fresh: Arc<Client>,
}

impl Connections {
    pub(crate) fn new(
        settings: &ClientSettings,
        tls: rustls::ClientConfig,
    ) -> Result<Self, SetUpError> {
        Ok(Self {
            pools: Mutex::default(),
            fresh: Arc::new(build_client(settings, &tls, 0)?),
            tls,
        })
    }

    /// Returns the client that sends one request on this kind of `connection`.
    pub(crate) fn client(&self, connection: Connection, settings: &ClientSettings) -> Arc<Client> {
        let pooled = match connection {
            Connection::Pooled => self.pooled(settings),
            Connection::Fresh => None,
        };
        pooled.unwrap_or_else(|| Arc::clone(&self.fresh))
    }

    /// Returns the client of a pool, or `None` if none can be built.
    fn pooled(&self, settings: &ClientSettings) -> Option<Arc<Client>> {
        let runtime = Handle::current().id();
        let mut pools = self.pools.lock();
        let is_own = |pool: &Pool| pool.runtime == runtime;
        if let Some(own) = pools.iter().find(|pool| is_own(pool))
            && own.has_idle_connection()
        {
            return Some(Arc::clone(&own.client));
        }

        // At the limit, close the unused pools. If that is not enough, use that of another runtime.
        let is_at_limit = |pools: &[Pool]| {
            pools.iter().map(|pool| pool.size).sum::<usize>() >= settings.requests_max
        };
        if is_at_limit(&pools) {
            pools.retain(|pool| pool.requests() > 0);
        }
        if is_at_limit(&pools)
            && let Some(other) = pools.iter().find(|pool| pool.has_idle_connection())
        {
            return Some(Arc::clone(&other.client));
        }

        if !pools.iter().any(is_own) {
            let client = build_client(settings, &self.tls, settings.requests_max).ok()?;
            pools.push(Pool {
                runtime,
                client: Arc::new(client),
                size: 0,
            });
        }
        let own = pools.iter_mut().find(|pool| is_own(pool))?;
        own.size += 1;
        Some(Arc::clone(&own.client))
    }

    /// Closes all idle connections, unless the pool `failed` has been replaced already.
    ///
    /// The cause of one broken connection, such as the failover of a firewall, has usually broken
    /// the other connections too.
    pub(crate) fn discard_pools_after(&self, failed: &Arc<Client>) {
        let mut pools = self.pools.lock();
        if pools.iter().any(|pool| Arc::ptr_eq(failed, &pool.client)) {
            pools.clear();
        }
    }

    /// Closes all idle connections.
    pub(crate) fn discard_pools(&self) {
        self.pools.lock().clear();
    }
}

fn build_client(
    settings: &ClientSettings,
    tls: &rustls::ClientConfig,
    idle_max: usize,
) -> Result<Client, SetUpError> {
    // If all addresses use TLS, so do all requests, because no redirect leads to plain HTTP.
    let has_tls = settings.addresses.iter().all(|url| url.scheme() == "https");
    let security_of = move |host: &str| {
        if has_tls {
            http_proxy::security_of(host)
        } else {
            Security::Plain
        }
    };

    let builder = Client::builder()
        .tls_backend_preconfigured(tls.clone())
        .dns_resolver(HttpResolver(security_of))
        .http1_only()
        .redirect(Policy::none())
        .connect_timeout(settings.connect_timeout)
        .tcp_keepalive(REMOTE_IDLE_TIMEOUT)
        .pool_idle_timeout(REMOTE_IDLE_TIMEOUT)
        .pool_max_idle_per_host(idle_max)
        .user_agent(concat!("keswick/", env!("CARGO_PKG_VERSION")));
    let builder = if settings.uses_proxy {
        builder.proxy(http_proxy::from_environment())
    } else {
        builder.no_proxy()
    };

    builder.build().map_err(SetUpError::new)
}
