//! Checks that the nodes can still reach each other, and clients the nodes, with the new files.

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
    let loaded_secrets = |host: &Host<'_>| {
        let facts = cluster.reports.get(&host.name)?.cluster.as_ref()?;
        Some(facts.secrets.as_ref()?.join_secrets.loaded.clone())
    };
    let new_secrets = |host: &Host<'_>| {
        if host.changes().is_empty() {
            return None;
        }
        KeptConfig::evaluate(host.config.text.expose(), &host.config.directory)?.join_secrets
    };
    // A node presents its first join secret, and accepts all of its own.
    let accepts = |own_ids: &[String], peer_ids: &[String]| {
        peer_ids.first().is_none_or(|id| own_ids.contains(id))
    };

    for host in hosts {
        let Some(new) = new_secrets(host) else {
            continue;
        };
        if loaded_secrets(host).as_ref() == Some(&new) {
            continue;
        }

        for other in hosts.iter().filter(|other| other.name != host.name) {
            let mut lists = loaded_secrets(other).into_iter().chain(new_secrets(other));
            if !lists.all(|list| accepts(&new, &list) && accepts(&list, &new)) {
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

/// Checks that the clients' file in `directory` trusts each new certificate. Returns a note if one
/// has another issuer than before.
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
        issuers.retain(|issuer| verifies(slice::from_ref(issuer), &new, None));
        if issuers.is_empty() {
            return Err(refused(&format!(
                "{SERVER_CERTIFICATES} does not trust the new certificate of {}; add its issuer, \
                 and give that file to all clients first",
                host.name
            )));
        }
        has_new_issuer |= !verifies(&issuers, &old, None);
    }

    Ok(has_new_issuer.then(|| {
        format!(
            "the issuer of the certificates changes: clients without the current \
             {SERVER_CERTIFICATES} will be locked out"
        )
    }))
}
