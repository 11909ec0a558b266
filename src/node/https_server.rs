//! Starts the HTTPS server, for a running node and for one whose start is blocked.

use actix::Addr;
use keswick_api::Api;
use keswick_api::ingress::actor::IngressActor;
use keswick_api::ingress::listener::Listeners;
use keswick_api::ingress::tls::TlsState;
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::thread_counts::ThreadCounts;

use crate::error::NodeError;

/// Maximum number of HTTP workers of a sidecar, which serves only the application beside it. That
/// is typically a MinIO process, which usually has one connection.
const SIDECAR_WORKERS: usize = 2;

/// Starts the HTTPS server for `api` on `listeners`.
pub(crate) fn serve(
    listeners: Listeners,
    api: Api,
    tls: Published<TlsState>,
    exit_guard: ActorExitGuard,
) -> Result<Addr<IngressActor>, NodeError> {
    let threads = ThreadCounts::detect(if api.gateway.is_sidecar() {
        SIDECAR_WORKERS
    } else {
        ThreadCounts::WORKERS_MAX
    })?;

    IngressActor::start_with(listeners, threads, api, tls, exit_guard).map_err(|source| {
        NodeError::System {
            what: "the HTTPS server",
            source,
        }
    })
}
