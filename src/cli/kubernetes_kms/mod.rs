//! `kes kubernetes-kms`: runs the KMS plugin for a Kubernetes API server until a signal stops the
//! process.

pub(crate) mod args;
#[cfg_attr(windows, path = "provider_windows.rs")]
mod provider;

use self::args::KubernetesKmsArgs;
use super::args::positional::Arguments;
use super::connect;
use super::failure::Failure;

/// Names the provider for [`keswick_base::os::support`].
pub(crate) const PROVIDER: &str = "the Kubernetes provider";

/// Runs `kes kubernetes-kms`.
pub(crate) async fn run(args: &KubernetesKmsArgs) -> Result<(), Failure> {
    Arguments::new("kes kubernetes-kms", &args.rest).finish()?;

    let client = connect::connect_for_service(&args.connection)?.client;
    provider::run(client, args).await
}
