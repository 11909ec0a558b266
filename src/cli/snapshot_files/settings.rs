//! Compares a kept copy of `kes-cluster` with what the index of a backup folder records.

use std::collections::BTreeSet;
use std::path::Path;

use keswick_base::os::atomic_file::parent_of;
use keswick_base::os::files::FileError;
use keswick_cluster::setting_digest;
use keswick_crypto::tls::authority::has_keswick_issuer;
use keswick_deployment::directory::certificates::read_certificates;
use keswick_deployment::directory::node_config::NodeConfig;
use keswick_deployment::environment_file::SERVER_CERTIFICATES;
use keswick_node::KeptConfig;
use sha2::{Digest as _, Sha256};

use super::folder::cluster_id_in;
use super::index::Index;

/// Returns the digests of the certificates in `file` that `kes` has issued. An unreadable file has
/// none.
pub(crate) fn certificate_digests(file: &Path) -> BTreeSet<String> {
    let certificates = read_certificates(file).unwrap_or_default().into_iter();
    certificates
        .filter(|certificate| has_keswick_issuer(certificate))
        .map(|certificate| hex::encode(Sha256::digest(&certificate)))
        .collect()
}

/// Names what differs between the `kept` directory with its `configs` and the index beside
/// `snapshot`. Returns `None` if no difference is known. Must be called on a runtime.
pub(crate) fn differences(
    snapshot: &Path,
    kept: &Path,
    configs: &[NodeConfig],
) -> Result<Option<String>, FileError> {
    let Some(cluster) = cluster_id_in(snapshot) else {
        return Ok(None);
    };
    let index = Index::read(parent_of(snapshot), &cluster)?;

    let mut differing = configs
        .iter()
        .filter_map(|config| KeptConfig::evaluate(config.text.expose(), &config.directory))
        .flat_map(|config| config.settings)
        .filter(|(name, value)| {
            index
                .settings
                .get(*name)
                .is_some_and(|digest| *digest != setting_digest(value))
        })
        .map(|(name, _)| format!("`{name}`"))
        .collect::<BTreeSet<_>>();

    // Clients such as the job would reject a cluster that is restored from this directory.
    let trusted = certificate_digests(&kept.join(SERVER_CERTIFICATES));
    if !trusted.is_empty() && !index.trusted.is_empty() && trusted.is_disjoint(&index.trusted) {
        differing.insert("certificate authority".to_owned());
    }

    Ok((!differing.is_empty()).then(|| {
        format!(
            "the kept directory is outdated: at its last backup, the cluster had another {}",
            Vec::from_iter(differing).join(", ")
        )
    }))
}
