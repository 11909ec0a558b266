//! Makes the planned changes: first at the server, then in the files.
//!
//! For MinIO, a grant also looks after the *default key*, with which MinIO encrypts its own
//! settings. It protects that key against removal if asked to, protects the keys that it replaces,
//! and records the key's name in the policy, so that commands such as `kes key rm` can warn before
//! they make that key unusable.

use keswick_client::ClientError;

use super::Grant;
use super::plan::Plan;
use super::wanted::Wanted;
use crate::access::credentials::Written;
use crate::access::default_keys::{self, KeyOrigin};
use crate::access::preset::with_default_key;
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::print_labeled_error;

/// What a grant has done.
pub(super) struct Outcome {
    /// Whether the identity has its rights. False if the grant needs a change at a server without a
    /// cluster, whose policies are only in its configuration file.
    pub(super) is_granted: bool,
    /// The changes in words.
    pub(super) changes: Vec<String>,
    /// Commands that load the credentials into the user's shell.
    pub(super) load_commands: Vec<String>,
}

impl Grant<'_> {
    /// Makes the changes of `plan`. If that records the default key in the policy, also adds the
    /// rule to `plan`, so that the report shows it.
    pub(super) async fn execute(&self, plan: &mut Plan) -> Result<Outcome, Failure> {
        let default_key = plan.wanted.default_key.as_deref();
        let mut protections = match default_key {
            Some(key) if self.args.protect => default_keys::protect(self.client, key).await?,
            _ => Vec::new(),
        };

        // Protect the former default keys before their names are overwritten in the files and in
        // the policy, because no later command would know them.
        if let Some(key) = default_key {
            for former in &plan.former_default_keys {
                protections.extend(default_keys::protect_former(self.client, former, key).await?);
            }
        }

        // Change the server before writing the files, so that an interrupted command never leaves a
        // file with an API key that has no access. Later commands can then assume that a key
        // without access was revoked.
        let (is_granted, mut changes) = match self.change_server(plan).await {
            // Write the files anyway. The report shows the policy that the user must add to the
            // server's configuration.
            Err(ClientError::NotClustered) => (false, Vec::new()),
            changes => (true, changes.or_failure(&self.context)?),
        };
        changes.extend(protections);
        let written = self.write_files(plan).await?;
        changes.extend(written.changes);

        if is_granted {
            changes.extend(self.record_default_key(&mut plan.wanted).await?);
        }

        Ok(Outcome {
            is_granted,
            changes,
            load_commands: written.load_commands,
        })
    }

    /// Records the name of the default key in the policy, and in the `wanted` rules. Returns the
    /// change, or `None` if the policy stays as it is.
    async fn record_default_key(&self, wanted: &mut Wanted) -> Result<Option<String>, Failure> {
        let Some(key) = wanted.default_key.as_deref() else {
            return Ok(None);
        };
        // Don't record a mere guess. `kes key rm` makes the same guess from the patterns of
        // `--keys`.
        if wanted.is_default_key_guessed || !wanted.allows_key(key) {
            return Ok(None);
        }

        // Only a key from the flag may replace a recorded one.
        let origin = if self.args.default_key.is_some() {
            KeyOrigin::Flag
        } else {
            KeyOrigin::Derived
        };
        let has_recorded = default_keys::record(self.client, self.name, key, origin)
            .await
            .or_failure("failed to record the default key; repeat the command: ")?;
        if !has_recorded {
            return Ok(None);
        }

        wanted.rules.allow = with_default_key(&wanted.rules.allow, key);
        Ok(Some(format!("recorded the default key {key}")))
    }

    /// Writes and assigns the policy where needed, and returns the changes.
    async fn change_server(&self, plan: &Plan) -> Result<Vec<String>, ClientError> {
        let mut changes = plan.rule_changes.clone();
        if !changes.is_empty() {
            self.client
                .write_policy(self.name, &plan.wanted.rules)
                .await?;
        }

        if !plan.is_assigned {
            self.client.assign_policy(self.name, self.identity).await?;
            changes.push("gave the identity access".to_owned());

            // The API key and the policy both existed, but were not linked, so the key may have
            // been revoked. For example, the user may have restored an old copy of the directory.
            if plan.has_policy && !plan.credentials.is_new {
                let warning = format!(
                    "the API key in '{}' had no access, although its policy exists. If you have \
                     replaced that API key, run 'kes identity rm {}', and use the newer directory",
                    self.directory.display(),
                    self.identity
                );
                print_labeled_error("WARNING:", &warning);
            }
        }
        Ok(changes)
    }

    /// Writes the credentials. If a new API key can't be stored, removes its identity from the
    /// server again.
    async fn write_files(&self, plan: &Plan) -> Result<Written, Failure> {
        let credentials = &plan.credentials;
        let kind = plan.wanted.kind;
        let default_key = plan.wanted.default_key.as_deref();
        let written = credentials.write(self.name, kind, default_key, &plan.servers, self.args);

        if written.is_err() && credentials.is_new && !self.directory.join("apikey").exists() {
            // Ignore the error: the API key is lost, so the assignment gives no client access.
            let _ = self.client.delete_identity(self.identity).await;
        }
        written
    }
}
