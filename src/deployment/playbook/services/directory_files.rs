//! Keeps the [directory files](keswick_backup_folder::directory_file) on the backup hosts current,
//! and refuses a directory that is older than they are.

use std::path::Path;

use keswick_backup_folder::directory_file::Newest;
use keswick_node::KeptConfig;

use super::access::Application;
use super::{Inventory, Plan, Stage};
use crate::DeploymentError;
use crate::directory::deployed::Deployed;
use crate::directory::node_config::NodeConfig;
use crate::playbook::report::Report;
use crate::recovery::save::{Current, add_known_file, check_is_known, check_may_start_folder};
use crate::restore::settings::cluster_id_of;

/// The backup folder of the packaged job.
const FOLDER: &str = "/var/lib/kes-backup/";

/// Returns the newest file of `cluster` on the host of `report`.
fn newest_file(report: &Report, cluster: &str) -> Option<Newest> {
    let names = report
        .files
        .keys()
        .filter_map(|path| path.strip_prefix(FOLDER));
    Newest::among(names, cluster, |name| {
        report.files.get(&format!("{FOLDER}{name}")).cloned()
    })
}

/// Fails if a backup host has a later directory. With `kes_keep=hosts`, returns `false` instead.
/// Hosts that don't respond are skipped, so that they block no repair.
pub(super) fn check_is_current(
    directory: &Path,
    inventory: &Inventory<'_>,
) -> Result<bool, DeploymentError> {
    let request = inventory.request;
    let restored_id = Deployed::read(directory)?
        .restore
        .map(|plan| plan.cluster_id);
    let cluster = cluster_id_of(&NodeConfig::read_all(directory)?).or(restored_id);

    let reports = inventory.backup.working.iter();
    let files = reports.filter_map(|(_, report)| newest_file(report, cluster.as_ref()?));
    let files = files.collect::<Vec<_>>();
    if files.is_empty() && !inventory.backup.working.is_empty() {
        return match check_may_start_folder(directory) {
            Err(_) if request.keeps_host_files => Ok(false),
            result => result.map(|()| true),
        };
    }

    for newest in files {
        match check_is_known(directory, &newest, "add '-e kes_outdated_directory=true'") {
            Ok(()) => {}
            Err(_) if request.may_be_outdated && request.is_check => {}
            Err(_) if request.may_be_outdated => add_known_file(directory, &newest.stem)?,
            Err(_) if request.keeps_host_files => return Ok(false),
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}

impl Plan {
    /// Records that the backup hosts have the current `directory`. If one lacks it, and the stage
    /// is one that writes, plans a new file for all of them. Returns whether it has.
    pub(super) fn save_directory(
        &mut self,
        directory: &Path,
        inventory: &Inventory<'_>,
    ) -> Result<bool, DeploymentError> {
        let request = inventory.request;
        let current = if request.is_check {
            Current::read(directory)?
        } else {
            Current::prepare(directory)?
        };
        let Some(current) = current else {
            return Ok(false);
        };

        // Only the stage `Backup` sets up a host.
        let is_set_up = |report| !Application::Backup.installed(report).0.is_empty();
        let hosts = (inventory.backup.working.iter())
            .filter(|(_, report)| request.stage == Stage::Backup || is_set_up(report))
            .map(|(name, report)| (*name, newest_file(report, &current.cluster)))
            .collect::<Vec<_>>();
        let newest = hosts.iter().flat_map(|(_, file)| file).collect::<Vec<_>>();

        if newest.len() == hosts.len() && newest.iter().all(|file| current.equals(file)) {
            if let Some(file) = newest.first()
                && inventory.backup.failed.is_empty()
                && !request.is_check
            {
                if inventory.backup.dead.is_empty() {
                    current.record_saved(&file.stem)?;
                } else {
                    current.record_partly_saved(&file.stem)?;
                }
            }
            return Ok(false);
        }

        // A configuration that seems invalid reaches the backup only if the nodes accept it.
        let is_valid =
            |node: &NodeConfig| KeptConfig::evaluate(node.text.expose(), &node.directory).is_some();
        let may_write = match request.stage {
            Stage::BeforeChange => {
                current.has_unsaved_root_key()
                    || NodeConfig::read_all(directory)?.iter().all(is_valid)
            }
            stage => matches!(stage, Stage::Backup | Stage::Save),
        };
        if !may_write {
            return Ok(false);
        }

        let new = current.encrypt(&newest)?;
        if !request.is_check {
            add_known_file(directory, &new.stem)?;
        }
        for (host, _) in hosts {
            let tasks = self.tasks(host);
            tasks
                .summary
                .push("save the directory for the recovery key".to_owned());
            for (name, content) in &new.files {
                tasks.write(&format!("directory-file {name}"), content);
            }
        }
        self.notes.extend(new.notes);
        Ok(!request.is_check)
    }
}
