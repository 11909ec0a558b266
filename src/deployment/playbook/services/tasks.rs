//! The work on one host in one stage, as a summary for the operator and as the input of the script
//! `change-service.sh`. That script describes each action.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;

use super::access::{Access, Application};
use crate::playbook::host::SecretText;

/// What the playbook has to do on one host.
#[derive(Default, Serialize)]
pub(super) struct Tasks {
    /// The changes in words. Checks and waits are not listed.
    pub(super) summary: Vec<String>,
    pub(super) needs_package: bool,
    /// Input of `change-service.sh`, with one line for each action.
    pub(super) input: SecretText,
    /// Why the host can't be set up. It then counts as failed for the rest of the run.
    pub(super) error: Option<String>,
}

impl Tasks {
    /// Adds an action that changes nothing, or whose change the summary has already.
    pub(super) fn run(&mut self, action: &str) {
        self.input.0.push_str(action);
        self.input.0.push('\n');
    }

    /// Adds an action that changes the host.
    pub(super) fn change(&mut self, summary: impl Into<String>, action: &str) {
        self.summary.push(summary.into());
        self.run(action);
    }

    /// Adds an action whose last argument is the `content` of a file.
    pub(super) fn write(&mut self, action: &str, content: &[u8]) {
        self.input.0.push_str(action);
        self.input.0.push(' ');
        STANDARD.encode_string(content, &mut self.input.0);
        self.input.0.push('\n');
    }

    pub(super) fn install_package(&mut self) {
        self.summary.push("install the package".to_owned());
        self.needs_package = true;
    }

    /// Writes the files of `access` that differ from the `installed` ones.
    pub(super) fn install(
        &mut self,
        application: Application,
        access: &Access,
        installed: &Access,
    ) {
        let folder = application.host_folder();
        let changes = access.changes(installed);
        for file in &changes {
            let mode = if file.ends_with(".crt") {
                "0644"
            } else {
                "0600"
            };
            let action = format!("credential {folder}/{file} {mode}");
            self.write(&action, access.0[*file].expose());
        }

        if installed.0.is_empty() {
            self.summary
                .push(format!("install the credentials in {folder}"));
        } else {
            self.summary
                .extend(changes.iter().map(|file| format!("write {folder}/{file}")));
        }
    }
}
