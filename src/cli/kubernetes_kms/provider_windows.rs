//! Takes the place of `provider.rs` on Windows, which runs no API server of Kubernetes.

use keswick_base::os::support::NeedsUnix;
use keswick_client::Client;

use super::args::KubernetesKmsArgs;
use crate::failure::Failure;

/// Refuses `kes kubernetes-kms`.
pub(super) async fn run(_client: Client, _args: &KubernetesKmsArgs) -> Result<(), Failure> {
    Err(NeedsUnix::new(super::PROVIDER).into())
}
