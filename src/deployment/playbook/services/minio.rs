//! MinIO's service on one host: its variables now, and after the playbook has written its settings.
//!
//! For each of MinIO's units, the report has the fact `unit:UNIT`, and further facts and files
//! whose names begin with `UNIT/`. A *key variable* is one that gives MinIO a key or a key server.

use std::collections::BTreeMap;

use keswick_base::secret::SecretBytes;

use super::access::{Access, Application};
use crate::assignment::Assignment;
use crate::environment_file::{SERVER_CERTIFICATES, VariableSet};
use crate::grant::sidecar::SIDECAR_CONFIG;
use crate::playbook::report::Report;
use crate::written_environment::WrittenEnvironment;

/// The file with the operator's variables of MinIO.
pub(super) const DEFAULTS_FILE: &str = "/etc/default/minio";

/// Content of the drop-in file that connects MinIO's unit to the sidecar.
pub(super) const DROP_IN: &str = include_str!("minio.template");

/// The file that [`DROP_IN`] makes MinIO's unit read.
const ACCESS_VARIABLES: &str = "/etc/kes-access/minio/service.env";

const KMS_PREFIX: &str = "MINIO_KMS_";
const AUTO_ENCRYPTION: &str = "MINIO_KMS_AUTO_ENCRYPTION";

/// Variables with their values.
pub(super) type Variables<'a> = BTreeMap<&'a str, &'a str>;

fn is_key_variable(name: &str) -> bool {
    name.starts_with(KMS_PREFIX) && name != AUTO_ENCRYPTION
}

/// Returns the key variables of `environment` that are not empty.
pub(super) fn key_variables(environment: &WrittenEnvironment) -> Variables<'_> {
    let mut variables = environment.values();
    variables.retain(|name, value| is_key_variable(name) && !value.is_empty());
    variables
}

/// Returns whether any reported file names a key variable, even in a comment.
pub(super) fn mentions_key(report: &Report) -> bool {
    report.files.values().any(|content| {
        WrittenEnvironment::join([content])
            .0
            .expose()
            .split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_')
            .any(is_key_variable)
    })
}

/// MinIO's service on one host.
pub(super) struct Minio<'a> {
    /// Name of the host.
    pub(super) name: &'a str,
    pub(super) report: &'a Report,
    /// Name of the systemd unit, without `.service`.
    pub(super) unit: &'a str,
    /// The credentials on the host.
    pub(super) installed: Access,
}

impl<'a> Minio<'a> {
    /// Chooses the unit that runs, or else the one that is enabled. Returns `None` unless there is
    /// exactly one such unit.
    pub(super) fn find(name: &'a str, report: &'a Report) -> Option<Self> {
        let rank = |unit: &str| {
            let is_running = report.files.contains_key(&format!("{unit}/running"));
            (is_running, report.has(&format!("{unit}/enabled")))
        };
        let mut units = report.values("unit");
        let best = units.iter().map(|unit| rank(unit)).max()?;
        units.retain(|unit| rank(unit) == best);

        let [unit] = units[..] else {
            return None;
        };
        Some(Self {
            name,
            report,
            unit,
            installed: Application::Minio.installed(report),
        })
    }

    fn unit_file(&self, name: &str) -> Option<&'a SecretBytes> {
        self.report.files.get(&format!("{}/{name}", self.unit))
    }

    /// Returns the paths of the unit's environment files, of which later ones win.
    pub(super) fn environment_files(&self) -> Vec<&'a str> {
        self.report.values(&format!("{}/reads", self.unit))
    }

    /// Returns whether the unit starts MinIO's program itself, and not a script or a container.
    pub(super) fn is_started_directly(&self) -> bool {
        let programs = self.report.values(&format!("{}/program", self.unit));
        let names = ["minio", "silo", "kypello"];
        programs
            .iter()
            .any(|program| names.iter().any(|name| program.starts_with(name)))
    }

    /// Returns the variables of the running process, or `None` if MinIO is stopped.
    pub(super) fn running(&self) -> Option<WrittenEnvironment> {
        Some(WrittenEnvironment::join([self.unit_file("running")?]))
    }

    /// Returns the variables that MinIO would get if it started now.
    pub(super) fn configured(&self) -> WrittenEnvironment {
        let files = self.environment_files().into_iter();
        let contents = files.filter_map(|path| self.report.files.get(path));
        WrittenEnvironment::join(self.unit_file("environment").into_iter().chain(contents))
    }

    /// Returns the variables that MinIO gets once the host has `access` and all settings.
    pub(super) fn planned(&self, access: &Access) -> WrittenEnvironment {
        let mut parts = Vec::from_iter(self.unit_file("environment").cloned());
        let mut paths = self.environment_files();
        if !self.has_drop_in() {
            parts.push(format!("{AUTO_ENCRYPTION}=on").into_bytes().into());
            paths.push(ACCESS_VARIABLES);
        }

        parts.extend(paths.into_iter().filter_map(|path| {
            let installed = self.report.files.get(path).cloned();
            match path {
                ACCESS_VARIABLES => Some(access.variables().0.expose().as_bytes().to_vec().into()),
                DEFAULTS_FILE => self.new_defaults(access).or(installed),
                _ => installed,
            }
        }));
        WrittenEnvironment::join(&parts)
    }

    /// Returns the words of MinIO's command, and of the variables that stand for parts of it.
    pub(super) fn arguments(&self) -> Vec<String> {
        let command = WrittenEnvironment::join(self.unit_file("command"));
        let mut text = command.0.expose().to_owned();
        for environment in [self.configured(), self.config_file()] {
            for name in [
                "MINIO_VOLUMES",
                "MINIO_ARGS",
                "MINIO_ENDPOINTS",
                "MINIO_OPTS",
            ] {
                text = text + " " + environment.value(name).unwrap_or_default();
            }
        }
        text.split_whitespace().map(str::to_owned).collect()
    }

    /// Returns the variables in the file that `MINIO_CONFIG_ENV_FILE` names, unless that is the
    /// file which the playbook edits.
    pub(super) fn config_file(&self) -> WrittenEnvironment {
        let configured = self.configured();
        let path = configured.value("MINIO_CONFIG_ENV_FILE");
        let other_path = path.filter(|path| *path != DEFAULTS_FILE);
        WrittenEnvironment::join(other_path.and_then(|path| self.report.files.get(path)))
    }

    /// Returns the address at which MinIO listens, as `HOST:PORT`.
    pub(super) fn address(&self) -> String {
        let (arguments, configured) = (self.arguments(), self.configured());
        let mut words = arguments.iter().flat_map(|word| word.split('='));
        let address = words
            .find(|word| ["--address", "-address"].contains(word))
            .and_then(|_| words.next())
            .or(configured.value("MINIO_ADDRESS"));

        let (host, port) = address
            .and_then(|address| address.trim_matches(['"', '\'']).rsplit_once(':'))
            .unwrap_or(("", "9000"));
        let is_any = ["", "0.0.0.0", "[::]"].contains(&host);
        format!("{}:{port}", if is_any { "127.0.0.1" } else { host })
    }

    /// Returns whether the unit reads the installed credentials, by the playbook's drop-in file or
    /// by the operator's own.
    pub(super) fn has_drop_in(&self) -> bool {
        self.environment_files().contains(&ACCESS_VARIABLES)
    }

    /// Returns whether MinIO depends on the installed credentials, now or after its next start.
    pub(super) fn is_switched(&self) -> bool {
        let running = self.running().unwrap_or_default();
        self.has_drop_in() || uses_installed_files(&key_variables(&running))
    }

    /// Returns whether a change of the credentials to `access` takes MinIO's restart.
    pub(super) fn needs_restart_for(&self, access: &Access) -> bool {
        let is_reloaded = |file: &&str| [SIDECAR_CONFIG, SERVER_CERTIFICATES].contains(file);
        self.is_switched() && !access.changes(&self.installed).iter().all(is_reloaded)
    }

    /// Returns whether the host lacks a setting or a file that may be written only in a run that
    /// restarts MinIO.
    pub(super) fn lacks_settings(&self, access: &Access) -> bool {
        !self.has_drop_in() || self.needs_restart_for(access) || self.new_defaults(access).is_some()
    }

    /// Returns whether MinIO is stopped, or runs with other settings than the planned ones.
    pub(super) fn needs_restart(&self, access: &Access) -> bool {
        let Some(running) = self.running() else {
            return true;
        };
        let planned = self.planned(access);
        key_variables(&running) != key_variables(&planned)
            || running.value(AUTO_ENCRYPTION) != planned.value(AUTO_ENCRYPTION)
            || self.needs_restart_for(access)
            || self.report.has("pending:restart")
    }

    /// Returns the new content of [`DEFAULTS_FILE`], or `None` if it needs no change. The sidecar's
    /// endpoint is its only key variable, with which MinIO exits if it loses its other settings.
    pub(super) fn new_defaults(&self, access: &Access) -> Option<SecretBytes> {
        let variables = access.variables();
        let name = VariableSet::Minio.servers();
        let endpoint = variables.value(name).unwrap_or_default();
        let old = self
            .report
            .files
            .get(DEFAULTS_FILE)
            .cloned()
            .unwrap_or_default();

        let mut parts = Vec::new();
        let mut has_endpoint = false;
        for line in old.expose().split_inclusive(|byte| *byte == b'\n') {
            // Names are ASCII, whatever the encoding of the rest of the line is.
            let text = line.utf8_chunks().next().map_or("", |chunk| chunk.valid());
            match Assignment::parse(text) {
                Some(set) if (set.name, set.value()) == (name, endpoint) && !set.is_exported => {
                    has_endpoint = true;
                }
                Some(set) if is_key_variable(set.name) => parts.push(&b"#"[..]),
                _ => {}
            }
            parts.push(line);
        }

        let addition = format!("\n\n# Keswick's sidecar\n{name}={endpoint}\n");
        if !has_endpoint {
            let ends_line = old.expose().last().is_none_or(|byte| *byte == b'\n');
            parts.push(&addition.as_bytes()[usize::from(ends_line)..]);
        }
        let new = SecretBytes::new(parts.concat());
        (new != old).then_some(new)
    }
}

/// Returns whether the key `variables` are those of the credentials on the host.
pub(super) fn uses_installed_files(variables: &Variables<'_>) -> bool {
    let folder = Application::Minio.host_folder() + "/";
    variables
        .get(VariableSet::Minio.trusted_certificates())
        .is_some_and(|path| path.starts_with(&folder))
}
