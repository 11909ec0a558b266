//! Reports or resolves the conflicts between the files on the hosts and those in the
//! [deployment directory](crate::directory).
//!
//! Of a [`Host`], `installed` are the files that the host has now, and `wanted` are those that it
//! should get from the directory.
//!
//! A *file conflict* is a file on a host that would be overwritten, although this directory has not
//! deployed it. The operator resolves conflicts with the Ansible variable `kes_keep`: `hosts`
//! copies the hosts' files into the directory, and `directory` overwrites them.

use std::collections::BTreeMap;

use keswick_base::secret::{SecretBytes, SecretString};

use crate::DeploymentError;
use crate::directory::node_config::NodeConfig;
use crate::directory::{CONFIG_FILE, refused};
use crate::playbook::host::{Files, Host, named_files};

/// Value that the playbook sends if the operator has not set `kes_keep`.
const KEEP_NOT_SET: &str = "";

/// Resolves the conflicts according to `keep`, the value of `kes_keep`. If that variable is not
/// set, `keep` is empty, and any conflict is an error.
///
/// Returns the contents of the files that are replaced, keyed by `NODE.FILE`.
pub(super) fn resolve_conflicts(
    hosts: &mut [Host<'_>],
    keep: &str,
) -> Result<BTreeMap<String, SecretBytes>, DeploymentError> {
    let mut replaced = BTreeMap::new();
    let mut conflicts = Vec::new();
    for host in hosts {
        match keep {
            KEEP_NOT_SET => {
                let files = host.conflicts();
                conflicts.extend(files.iter().map(|file| describe_conflict(host, file)));
            }
            "directory" => {
                replaced.extend(copy_files(&host.name, &host.conflicts(), &host.installed));
            }
            // A host without a configuration has nothing to take.
            "hosts" if !host.installed.contains_key(CONFIG_FILE) => {}
            "hosts" => {
                replaced.extend(copy_files(&host.name, &host.changes(), &host.wanted));
                take_installed_files(host)?;
            }
            _ => return Err(refused("'kes_keep' must be 'hosts' or 'directory'")),
        }
    }

    if !conflicts.is_empty() {
        return Err(refused(&format!(
            "these files on the hosts are not those that this directory has deployed:\n    {}\n\
             If your copy of the directory is outdated, get the latest one. Otherwise add \
             '-e kes_keep=hosts' to take the files from the hosts, or '-e kes_keep=directory' to \
             overwrite them",
            conflicts.join("\n    ")
        )));
    }
    Ok(replaced)
}

/// Copies the files with these `names` from `contents`, and names each copy `NODE.FILE`.
fn copy_files(node: &str, names: &[&str], contents: &Files) -> Files {
    names
        .iter()
        .filter_map(|file| Some((format!("{node}.{file}"), contents.get(*file)?.clone())))
        .collect()
}

/// Names a conflicting `file` and its first differing line, but not its content.
fn describe_conflict(host: &Host<'_>, file: &str) -> String {
    let detail = match (host.installed.get(file), host.wanted.get(file)) {
        (None, _) => "is missing".to_owned(),
        // The directory would remove the file, but it differs from the one that was deployed.
        (_, None) => "has changed".to_owned(),
        (Some(installed), Some(wanted)) => {
            let common_prefix = installed
                .expose()
                .iter()
                .zip(wanted.expose())
                .take_while(|(old, new)| old == new);
            format!(
                "differs from line {} on",
                1 + common_prefix.filter(|(byte, _)| **byte == b'\n').count()
            )
        }
    };
    format!("{}: {file} {detail}", host.name)
}

/// Replaces the `wanted` files of `host` with its installed configuration and the files that this
/// configuration names.
fn take_installed_files(host: &mut Host<'_>) -> Result<(), DeploymentError> {
    let text = String::from_utf8_lossy(host.installed[CONFIG_FILE].expose());
    let config = NodeConfig {
        directory: host.config.directory.clone(),
        text: SecretString::new(text.into_owned()),
    };
    if config.name() != host.name {
        return Err(refused(&format!(
            "the host of {} has the files of {}; check the inventory",
            host.name,
            config.name()
        )));
    }

    // A file that the host has lost stays in the directory, and is deployed again.
    let file_names = named_files(&config)?;
    host.wanted.extend(host.installed.clone());
    host.wanted.retain(|file, _| file_names.contains(file));
    // Drop the digests of earlier deployments, because the host's files are now the reference.
    host.record.files.clear();
    Ok(())
}
