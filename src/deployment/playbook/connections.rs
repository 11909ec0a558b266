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
    let loaded = |host: &Host<'_>| {
        let facts = cluster.reports.get(&host.name)?.cluster.as_ref()?;
        Some(facts.secrets.as_ref()?.join_secrets.loaded.clone())
    };
    let wanted = |host: &Host<'_>| {
        let config = Some(host.config).filter(|_| !host.changes().is_empty())?;
        KeptConfig::evaluate(config.text.expose(), &config.directory)?.join_secrets
    };
    let accepts =
        |one: &[String], other: &[String]| other.first().is_none_or(|id| one.contains(id));

    for host in hosts {
        let Some(new) = wanted(host).filter(|new| Some(new) != loaded(host).as_ref()) else {
            continue;
        };

        for other in hosts.iter().filter(|other| other.name != host.name) {
            let mut lists = loaded(other).into_iter().chain(wanted(other));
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
        let chains = chain(&host.installed).zip(chain(&host.wanted));
        let Some((old, new)) = chains.filter(|(old, new)| old != new) else {
            continue;
        };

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
