//! Compares a kept copy of `kes-cluster` with what the index of a backup folder records.

use std::collections::BTreeSet;
use std::path::Path;

use keswick_backup_folder::folder::cluster_id_in;
use keswick_backup_folder::index::{Index, certificate_digests};
use keswick_base::os::atomic_file::parent_of;
use keswick_base::os::files::FileError;
use keswick_cluster::setting_digest;
use keswick_node::KeptConfig;

use crate::directory::node_config::NodeConfig;
use crate::environment_file::SERVER_CERTIFICATES;

/// Names what differs between the `kept` directory with its `configs` and the index beside
/// `snapshot`. Returns `None` if no difference is known. Must be called on a runtime.
pub(crate) fn differences(
    snapshot: &Path,
    kept: &Path,
    configs: &[NodeConfig],
    warnings: &mut Vec<String>,
) -> Result<Option<String>, FileError> {
    let Some(cluster) = cluster_id_in(snapshot) else {
        return Ok(None);
    };
    let index = Index::read(parent_of(snapshot), &cluster, |text| warnings.push(text))?;

    let digests = digests_of(configs);
    let settings = digests.iter().map(|(name, digest)| (name, digest));
    let trusted = certificate_digests(&kept.join(SERVER_CERTIFICATES));
    Ok(index.differences(settings, &trusted).map(|names| {
        format!(
            "the kept directory is outdated: at its last backup, the cluster had another {names}"
        )
    }))
}

/// Returns the name and the digest of each known setting in each of the `configs`. Must be called
/// on a runtime.
pub(crate) fn digests_of(configs: &[NodeConfig]) -> BTreeSet<(String, String)> {
    configs
        .iter()
        .filter_map(|config| KeptConfig::evaluate(config.text.expose(), &config.directory))
        .flat_map(|config| config.settings)
        .map(|(name, value)| (name.to_owned(), setting_digest(&value)))
        .collect()
}

/// Returns the `cluster.id` of these nodes, or `None` if they have none or disagree.
pub fn cluster_id_of(configs: &[NodeConfig]) -> Option<String> {
    let mut ids = configs
        .iter()
        .filter_map(NodeConfig::cluster_id)
        .filter(|id| !id.is_empty())
        .collect::<BTreeSet<_>>();
    if ids.len() == 1 {
        ids.pop_first()
    } else {
        None
    }
}
