//! Checks that the nodes can still reach each other, and clients the nodes, with the new files.
//!
//! Nodes authenticate each other with [join secrets](keswick_crypto::at_rest::JoinSecret), which
//! are compared here by their IDs.

use std::path::Path;
use std::slice;

use keswick_crypto::tls::pem;
use keswick_node::KeptConfig;

use super::host::{Files, Host};
use crate::DeploymentError;
use crate::directory::certificates::{CERTIFICATE_FILE, read_certificates, verifies};
use crate::directory::refused;
use crate::directory::running_cluster::RunningCluster;
use crate::environment_file::SERVER_CERTIFICATES;

/// Checks that each changed host accepts the join secret of every other one, and the other way
/// round, both before and after the other one has changed.
pub(super) fn check_join_secrets(
    hosts: &[Host<'_>],
    cluster: &RunningCluster,
) -> Result<(), DeploymentError> {
    for host in hosts {
        let Some(new) = new_secret_ids(host) else {
            continue;
        };
        if loaded_secret_ids(host, cluster).as_ref() == Some(&new) {
            continue;
        }

        let is_cut_off_from = |other_ids: Vec<String>| !accept_each_other(&new, &other_ids);
        for other in hosts.iter().filter(|other| other.name != host.name) {
            let before = loaded_secret_ids(other, cluster);
            let after = new_secret_ids(other);
            if before.is_some_and(is_cut_off_from) || after.is_some_and(is_cut_off_from) {
                return Err(refused(&format!(
                    "its new join secrets would cut {} off from {}; give all nodes the same file, \
                     and follow 'Join secrets' in operate/root-key.md",
                    host.name, other.name
                )));
            }
        }
    }
    Ok(())
}

/// Returns the join secrets that the node of `host` uses now, or `None` if it has not reported any.
fn loaded_secret_ids(host: &Host<'_>, cluster: &RunningCluster) -> Option<Vec<String>> {
    let facts = cluster.reports.get(&host.name)?.cluster.as_ref()?;
    Some(facts.secrets.as_ref()?.join_secrets.loaded.clone())
}

/// Returns the join secrets in the new files of `host`. Returns `None` if there is nothing to
/// check: no file changes, or the secrets can't be read on this machine.
fn new_secret_ids(host: &Host<'_>) -> Option<Vec<String>> {
    if host.changes().is_empty() {
        return None;
    }
    KeptConfig::evaluate(host.config.text.expose(), &host.config.directory)?.join_secrets
}

/// Returns whether two nodes with these join secrets can connect. A node presents its first join
/// secret, and accepts all of its own.
fn accept_each_other(ids: &[String], other_ids: &[String]) -> bool {
    ids.first().is_none_or(|id| other_ids.contains(id))
        && other_ids.first().is_none_or(|id| ids.contains(id))
}

/// Checks each new certificate against `servers.crt` in `directory`, which has the certificates
/// that clients trust. Returns a note if a new certificate has another issuer than the old one.
pub(super) fn check_certificates(
    directory: &Path,
    hosts: &[Host<'_>],
) -> Result<Option<String>, DeploymentError> {
    let chain = |files: &Files| pem::certificates(files.get(CERTIFICATE_FILE)?.expose()).ok();

    let mut has_new_issuer = false;
    for host in hosts {
        let (Some(old), Some(new)) = (chain(&host.installed), chain(&host.wanted)) else {
            continue;
        };
        if old == new {
            continue;
        }

        let mut issuers = read_certificates(&directory.join(SERVER_CERTIFICATES))?;
        issuers.retain(|issuer| verifies(slice::from_ref(issuer), &new, /* host */ None));
        if issuers.is_empty() {
            return Err(refused(&format!(
                "{SERVER_CERTIFICATES} does not trust the new certificate of {}; add its issuer, \
                 and give that file to all clients first",
                host.name
            )));
        }
        has_new_issuer |= !verifies(&issuers, &old, /* host */ None);
    }

    Ok(has_new_issuer.then(|| {
        format!(
            "the issuer of the certificates changes: clients without the current \
             {SERVER_CERTIFICATES} will be locked out"
        )
    }))
}
