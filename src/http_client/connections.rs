//! The connections to a service: a pool for first attempts, and new connections for retries.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use keswick_resolver::{HttpResolver, Security};
use reqwest::Client;
use reqwest::redirect::Policy;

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

/// The HTTP clients for one service.
pub(crate) struct Connections {
    tls: rustls::ClientConfig,
    /// Client that reuses connections.
    pooled: ArcSwap<Client>,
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
            pooled: ArcSwap::from_pointee(build_client(settings, &tls, settings.requests_max)?),
            fresh: Arc::new(build_client(settings, &tls, 0)?),
            tls,
        })
    }

    /// Returns the client that sends requests on this kind of `connection`.
    pub(crate) fn client(&self, connection: Connection) -> Arc<Client> {
        match connection {
            Connection::Pooled => self.pooled.load_full(),
            Connection::Fresh => Arc::clone(&self.fresh),
        }
    }

    /// Closes all idle connections of the pool `failed`, unless it has been replaced already.
    ///
    /// The cause of one broken connection, such as the failover of a firewall, has usually broken
    /// the other connections too.
    pub(crate) fn discard_pool(&self, failed: &Arc<Client>, settings: &ClientSettings) {
        // Keep the pool if no new one can be built. Its connections expire after some time.
        if Arc::ptr_eq(failed, &self.pooled.load())
            && let Ok(pool) = build_client(settings, &self.tls, settings.requests_max)
        {
            drop(self.pooled.compare_and_swap(failed, Arc::new(pool)));
        }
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
