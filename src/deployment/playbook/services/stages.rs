//! Decides what each [`Stage`] changes on each host, and which stage follows.

use keswick_base::os::files;

use super::access::{Access, Application};
use super::grants::ClusterFacts;
use super::minio::{DEFAULTS_FILE, DROP_IN, Minio};
use super::refusals::Allowed;
use super::tasks::Tasks;
use super::{Inventory, Plan, Request, Stage};
use crate::playbook::plan::is_package;
use crate::playbook::report::Report;

/// Seconds for which a host waits for a snapshot with the latest changes, at least. The nodes write
/// one within three minutes.
const SNAPSHOT_TIMEOUT: u64 = 240;

const WITH_RESTART: &str = "repeat this command with '-e kes_restart_store=true'";

impl Plan {
    pub(super) fn tasks(&mut self, host: &str) -> &mut Tasks {
        self.hosts.entry(host.to_owned()).or_default()
    }

    /// Plans the requested stage if it doesn't depend on the cluster. Returns whether it has.
    pub(super) fn add_without_cluster(&mut self, inventory: &Inventory<'_>) -> bool {
        match inventory.request.stage {
            Stage::BeforeUpgrade => self.prepare_upgrade(inventory),
            Stage::Upgrade => self.upgrade(inventory),
            Stage::Stop => self.stop(inventory),
            Stage::Wait => self.wait(inventory),
            Stage::Check | Stage::BeforeChange | Stage::Save | Stage::Saved => {}
            Stage::Backup | Stage::Sidecars | Stage::Settings | Stage::Restart => return false,
        }
        true
    }

    /// Plans a stage of `deploy.yml`. The errors say why the backup job has no credentials, and why
    /// MinIO's hosts must not be changed.
    pub(super) fn deploy(
        &mut self,
        inventory: &Inventory<'_>,
        cluster: &ClusterFacts,
        backup_access: &Result<Access, String>,
        store: &Result<Allowed<'_>, String>,
    ) {
        let request = inventory.request;
        if cluster.awaits_restore && !request.may_restart {
            let note = "the backup job and MinIO's hosts are left alone until the restore";
            return self.notes.push(note.to_owned());
        }

        if request.stage == Stage::Backup {
            let precedes_switch = store
                .as_ref()
                .is_ok_and(|store| !store.hosts.iter().any(Minio::is_switched));
            let awaits_key = precedes_switch && !request.store.is_empty();
            for (name, report) in &inventory.backup.working {
                let tasks = self.tasks(name);
                tasks.error = set_up_backup(tasks, request, report, backup_access).err();
                tasks.run(&backup_action(request, awaits_key));
            }
        }

        match store {
            _ if request.store.is_empty() => {}
            Ok(store) => self.change_store(request, store),
            Err(problem) => {
                let message = format!("MinIO's hosts are left alone: {problem}");
                // A move deploys the nodes before the cluster has MinIO's keys. But a MinIO that
                // uses the cluster must not miss a new node or CA unnoticed.
                if request.may_restart || stores(inventory).any(|host| host.is_switched()) {
                    self.refusal = Some(message);
                } else {
                    self.notes.push(message);
                }
            }
        }
    }

    fn change_store(&mut self, request: &Request, Allowed { hosts, access, .. }: &Allowed<'_>) {
        let is_first_switch = !hosts.iter().any(Minio::is_switched);
        for host in hosts {
            let tasks = self.tasks(host.name);
            match request.stage {
                Stage::Sidecars => update_sidecar(tasks, request, host, access),
                Stage::Settings => write_settings(tasks, request, host, access),
                Stage::Restart if host.needs_restart(access) => {
                    let unit = host.unit;
                    tasks.change(format!("restart {unit}"), &format!("restart-minio {unit}"));
                }
                _ => {}
            }
        }

        self.next = match request.stage {
            Stage::Backup => Some(Stage::Sidecars),
            Stage::Sidecars if request.may_restart => Some(Stage::Settings),
            Stage::Settings => Some(Stage::Restart),
            Stage::Restart => Some(Stage::Wait),
            _ => None,
        };
        match hosts.first() {
            Some(host) if request.stage == Stage::Settings && is_first_switch => {
                self.notes.push(way_back(host.unit));
            }
            _ if self.next.is_none() => self.report_pending_restart(hosts, access),
            _ => {}
        }
    }

    /// Reports what a run without `kes_restart_store` has left undone.
    fn report_pending_restart(&mut self, hosts: &[Minio<'_>], access: &Access) {
        if let Some(host) = hosts.iter().find(|host| host.needs_restart_for(access)) {
            self.refusal = Some(format!(
                "the files in 'minio-access' were not installed on {}, because they need a restart \
                 of MinIO. If they are the newer ones, {WITH_RESTART}",
                host.name
            ));
        } else if !hosts.iter().all(Minio::is_switched) {
            self.notes.push(format!(
                "MinIO does not use the cluster yet. To switch and restart it, {WITH_RESTART}"
            ));
        } else if let Some(host) = hosts.iter().find(|host| {
            host.lacks_settings(access) || host.needs_restart(access) || !host.report.has("sidecar")
        }) {
            self.notes.push(format!(
                "MinIO or its sidecar on {} is stopped, or lacks a setting. To correct that, \
                 {WITH_RESTART}",
                host.name
            ));
        }
    }

    fn wait(&mut self, inventory: &Inventory<'_>) {
        for host in stores(inventory) {
            let (timeout, unit, address) = (inventory.request.timeout, host.unit, host.address());
            self.tasks(host.name)
                .run(&format!("await-minio {timeout} {unit} {address}"));
        }
    }

    fn prepare_upgrade(&mut self, inventory: &Inventory<'_>) {
        let request = inventory.request;
        let mut failed = inventory
            .backup
            .failed
            .iter()
            .chain(&inventory.store.failed);
        if let Some(host) = failed.next() {
            self.refusal = Some(format!(
                "{host} is unreachable, and nothing was upgraded. Repair it, or add '-e \
                 kes_dead_hosts={host}'"
            ));
            return;
        }

        for (name, report) in &inventory.backup.working {
            let tasks = self.tasks(name);
            if Application::Backup.installed(report).0.is_empty() {
                tasks.error = Some("This host has no backup job. Run deploy.yml first".to_owned());
            }
            tasks.run(&backup_action(request, /* awaits_changes */ true));
        }
    }

    /// Plans the upgrade of each host by itself, because the reports of the others are outdated.
    fn upgrade(&mut self, inventory: &Inventory<'_>) {
        let request = inventory.request;
        let hosts = inventory
            .backup
            .working
            .iter()
            .chain(&inventory.store.working);
        for (name, report) in hosts.filter(|(_, report)| report.has("package")) {
            let minio = Minio::find(name, report).filter(|_| report.has("sidecar"));
            // A node's host has the package already.
            if minio.is_some() && !request.may_restart && !report.has("node") {
                self.notes.push(format!(
                    "{name} keeps its release, because the package restarts the sidecar. To \
                     upgrade it, {WITH_RESTART}"
                ));
                continue;
            }

            // The script `install.sh` reports whether the package is new.
            let tasks = self.tasks(name);
            tasks.needs_package = true;
            if let Some(minio) = minio {
                tasks.run(&check_sidecar(request, &minio));
            }
        }
    }

    fn stop(&mut self, inventory: &Inventory<'_>) {
        // Nodes with data are a working cluster, or an earlier run has stopped MinIO.
        if !inventory.request.are_nodes_empty {
            return;
        }

        let hosts = stores(inventory)
            .filter(Minio::is_switched)
            .collect::<Vec<_>>();
        if let Some(host) = hosts.iter().find(|host| host.report.has("sidecar-ready")) {
            self.refusal = Some(format!(
                "the sidecar on {} reaches a cluster that works, and nothing was changed. Stop \
                 the former cluster for good. For a rehearsal, see operate/restore.md",
                host.name
            ));
            return;
        }
        for host in hosts {
            let unit = host.unit;
            self.tasks(host.name).change(
                format!("stop {unit} and its sidecar"),
                &format!("stop-minio {unit}"),
            );
        }
    }
}

/// Iterates over the working hosts on which MinIO's service was found.
fn stores<'a>(inventory: &'a Inventory<'_>) -> impl Iterator<Item = Minio<'a>> {
    let hosts = inventory.store.working.iter();
    hosts.filter_map(|(name, report)| Minio::find(name, report))
}

/// Installs and starts the backup job, or returns why that is not possible.
fn set_up_backup(
    tasks: &mut Tasks,
    request: &Request,
    report: &Report,
    access: &Result<Access, String>,
) -> Result<(), String> {
    let installed = Application::Backup.installed(report);
    let access = access
        .as_ref()
        .map_err(|problem| format!("The backup job is left alone: {problem}"))?;
    if report.has("node") {
        return Err(
            "This host has a root key or a node's data. For the backup, choose a machine that is \
             not lost with the cluster"
                .to_owned(),
        );
    }
    if access.is_foreign_to(&installed) {
        return Err(format!(
            "This host backs up another cluster. Choose another host, or move {} away",
            Application::Backup.host_folder()
        ));
    }

    if !report.has("package") {
        if !is_package(&request.package) {
            return Err("Name the .deb or .rpm package with '-e kes_package=FILE'".to_owned());
        }
        tasks.install_package();
    }
    tasks.install(Application::Backup, access, &installed);
    if !report.has("timer") {
        tasks.change("start the backup timer", "start-timer");
    }
    Ok(())
}

/// Returns the action that runs the backup job. With `awaits_changes`, the job is repeated until it
/// holds everything that the cluster has now.
fn backup_action(request: &Request, awaits_changes: bool) -> String {
    if awaits_changes {
        format!("await-backup {}", request.timeout.max(SNAPSHOT_TIMEOUT))
    } else {
        "back-up".to_owned()
    }
}

/// Returns the action that requests a data key through the sidecar, as MinIO would.
fn check_sidecar(request: &Request, host: &Minio<'_>) -> String {
    format!("check-sidecar {} {}", request.timeout, host.unit)
}

/// Makes the changes that a running MinIO doesn't notice.
fn update_sidecar(tasks: &mut Tasks, request: &Request, host: &Minio<'_>, access: &Access) {
    if !host.report.has("package") {
        tasks.install_package();
    }
    if host.needs_restart_for(access) || host.report.has("pending:restart") {
        return;
    }

    let is_changed =
        !access.changes(&host.installed).is_empty() || host.report.has("pending:reload");
    if is_changed {
        tasks.run("mark reload");
        tasks.install(Application::Minio, access, &host.installed);
    }
    match (host.is_switched(), host.report.has("sidecar")) {
        // The operator or a restore has stopped the sidecar.
        (true, false) => return,
        // A sidecar that has reached no node since its start can't reload.
        (true, true) if is_changed && request.may_restart && !host.report.has("sidecar-ready") => {
            tasks.change("restart the sidecar", "restart-sidecar");
        }
        (true, true) if is_changed => tasks.change("reload the sidecar", "reload-sidecar"),
        (false, is_running) if is_changed || !is_running => {
            tasks.change("start the sidecar", "restart-sidecar");
        }
        _ => {}
    }
    tasks.run(&check_sidecar(request, host));
}

/// Writes the credentials and the settings that take effect with MinIO's restart.
fn write_settings(tasks: &mut Tasks, request: &Request, host: &Minio<'_>, access: &Access) {
    let has_new_credentials = host.needs_restart_for(access) || host.report.has("pending:restart");
    if has_new_credentials {
        tasks.run("mark restart");
        tasks.install(Application::Minio, access, &host.installed);
    }
    if has_new_credentials || (host.is_switched() && !host.report.has("sidecar")) {
        tasks.change("restart the sidecar", "restart-sidecar");
        tasks.run(&check_sidecar(request, host));
    }

    // The drop-in comes first. A MinIO that starts with only that file uses the cluster, or exits
    // because it also has a static key.
    if !host.has_drop_in() {
        tasks
            .summary
            .push(format!("write {}", drop_in_path(host.unit)));
        tasks.write(
            &format!("drop-in {}", drop_in_path(host.unit)),
            DROP_IN.as_bytes(),
        );
    }
    if let Some(content) = host.new_defaults(access) {
        let old = host.report.files.get(DEFAULTS_FILE);
        let digest = files::digest(old.map_or(&[], |old| old.expose()));
        tasks.summary.push(format!("edit {DEFAULTS_FILE}"));
        tasks.write(
            &format!("defaults {DEFAULTS_FILE} {digest}"),
            content.expose(),
        );
    }
}

fn drop_in_path(unit: &str) -> String {
    format!("/etc/systemd/system/{unit}.service.d/keswick.conf")
}

fn way_back(unit: &str) -> String {
    format!(
        "To undo this switch, run 'mv {DEFAULTS_FILE}.before-keswick {DEFAULTS_FILE}; rm {}; \
         systemctl daemon-reload' on each host, and then restart {unit} on all at once. A MinIO \
         that had no key before cannot go back once it has started",
        drop_in_path(unit)
    )
}
