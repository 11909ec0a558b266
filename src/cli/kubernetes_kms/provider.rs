//! Runs the provider on its Unix socket.

use std::path::Path;

use keswick_base::os::signals::{Signal, SignalKind, StopSignals};
use keswick_client::Client;
use keswick_kubernetes_kms::{Provider, Socket, SocketAccess, serve};

use super::args::KubernetesKmsArgs;
use crate::failure::Failure;
use crate::signals::listening_failed;
use crate::terminal::output::print_stderr;

/// Passes the requests of the API server to `client`, until a signal stops the process.
pub(super) async fn run(client: Client, args: &KubernetesKmsArgs) -> Result<(), Failure> {
    let mut signals = StopSignals::listen().map_err(listening_failed)?;
    // Handle SIGHUP, which would otherwise end the process. Renewed certificates are used without a
    // signal.
    let _hangup = Signal::listen(SignalKind::Hangup).map_err(listening_failed)?;

    // The API server gives each request less time than a slow lookup takes.
    client.prefetch_addresses().await;

    let path = Path::new(args.socket.trim_start_matches("unix://"));
    let access = SocketAccess {
        group: args.socket_group,
        mode: args.socket_mode,
    };
    let socket = Socket::bind(path, access).map_err(|error| Failure::Refused(error.to_string()))?;
    print_stderr(&format!("Listening on {}\n", path.display()));

    let stop = signals.stop();
    let report_problem = |problem: &str| print_stderr(&format!("{problem}\n"));
    serve(
        Provider::new(client, &args.key),
        &socket,
        stop,
        report_problem,
    )
    .await
    .map_err(|error| Failure::Refused(error.to_string()))
}
