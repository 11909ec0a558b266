//! `kes kubernetes-kms`: runs the KMS plugin for a Kubernetes API server until a signal stops the
//! process.

pub(crate) mod args;

use std::path::Path;

use keswick_kubernetes_kms::{Provider, Socket, SocketAccess, serve};
use tokio::signal::unix::{SignalKind, signal};

use super::args::KubernetesKmsArgs;
use super::args::positional::Arguments;
use super::connect;
use super::failure::Failure;
use super::terminal::output::print_stderr;

/// Runs `kes kubernetes-kms`.
pub(crate) async fn run(args: &KubernetesKmsArgs) -> Result<(), Failure> {
    Arguments::new("kes kubernetes-kms", &args.rest).finish()?;

    let signals = |source| Failure::System {
        what: "failed to handle signals",
        source,
    };
    let mut interrupt = signal(SignalKind::interrupt()).map_err(signals)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(signals)?;
    // Handle SIGHUP, which would otherwise end the process. Renewed certificates are used without a
    // signal.
    let _hangup = signal(SignalKind::hangup()).map_err(signals)?;

    let client = connect::connect_for_service(&args.connection)?.client;
    // The API server gives each request less time than a slow lookup takes.
    client.prefetch_addresses().await;

    let path = Path::new(args.socket.trim_start_matches("unix://"));
    let access = SocketAccess {
        group: args.socket_group,
        mode: args.socket_mode,
    };
    let socket = Socket::bind(path, access).map_err(|error| Failure::Refused(error.to_string()))?;
    print_stderr(&format!("Listening on {}\n", path.display()));

    let stop = async {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    };
    let tell = |problem: &str| print_stderr(&format!("{problem}\n"));
    let served = serve(Provider::new(client, &args.key), &socket, stop, tell).await;
    served.map_err(|error| Failure::Refused(error.to_string()))
}
