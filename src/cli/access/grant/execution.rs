//! Makes the planned changes: first at the server, then in the files.
//!
//! For MinIO, a grant also looks after the
//! [default key](keswick_application_rights::default_keys::DefaultKeys). It checks that the key
//! exists, and protects it and the keys that it replaces against removal.

use keswick_application_rights::default_keys;
use keswick_application_rights::preset::default_key_rule;
use keswick_client::ClientError;
use keswick_client::unchecked::Unchecked;
use keswick_deployment::grant::credentials::{ClientSettings, Written};
use keswick_deployment::grant::other_apis::Api;
use keswick_wire::aws_kms::DEFAULT_CLIENTS_KEY;

use super::plan::Plan;
use super::{Grant, indented};
use crate::access::key_protection;
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::print_labeled_error;
use crate::unchecked::print_notice;

/// What a grant has done.
pub(super) struct Outcome {
    /// Whether the identity has its rights. False if the grant needs a change at a server without a
    /// cluster, whose policies are only in its configuration file.
    pub(super) is_granted: bool,
    /// The changes in words.
    pub(super) changes: Vec<String>,
    /// Commands that load the credentials into the user's shell.
    pub(super) load_commands: Vec<String>,
    /// The one URL of each API whose variables were written.
    pub(super) api_urls: Vec<(Api, String)>,
    /// What the user must do to turn the requested APIs on.
    pub(super) api_steps: String,
    /// Why the default key is not protected. The command fails with it after its report.
    pub(super) default_key_failure: Option<Failure>,
}

impl Grant<'_> {
    /// Makes the changes of `plan`.
    pub(super) async fn execute(&self, plan: &mut Plan) -> Result<Outcome, Failure> {
        // An existing store gets its files and its access in any case, because a repair may need
        // them.
        let (mut protections, default_key_failure) = match self.protect_default_key(plan).await {
            Ok(protections) => (protections, None),
            Err(failure) if plan.is_first() => return Err(failure),
            // A policy in a new cluster would block the restore of the former one.
            Err(_) if !plan.has_policy && self.lacks_all_keys().await => {
                return Err(self.refused(
                    "the cluster has no keys, and nothing was changed. If it has lost its data, \
                     run 'kes cluster snapshot restore', which also brings this access back; see \
                     guide/restore.md",
                ));
            }
            Err(failure) => (Vec::new(), Some(failure)),
        };

        // Protect the former default keys before their names are overwritten in the files and in
        // the policy, because no later command would know them.
        if let Some(key) = &plan.wanted.default_key {
            for former in &plan.former_default_keys {
                protections.extend(key_protection::protect_former(self.client, former, key).await?);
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
        let written = if plan.changes_only_rules {
            Written::default()
        } else {
            self.add_aws_secret(&mut plan.apis, &plan.credentials).await;
            self.write_files(plan).await?
        };
        changes.extend(written.changes);
        let api_steps = self.turn_on_apis(&plan.apis, &mut changes);

        Ok(Outcome {
            is_granted,
            changes,
            load_commands: written.load_commands,
            api_urls: written.api_urls,
            api_steps,
            default_key_failure,
        })
    }

    /// Returns whether the cluster is known to have no current or removed key of a client.
    async fn lacks_all_keys(&self) -> bool {
        let (keys, removed) =
            tokio::join!(self.client.list_keys("*"), self.client.deleted_keys("*"));
        keys.is_ok_and(|keys| keys.iter().all(|key| key == DEFAULT_CLIENTS_KEY))
            && removed.is_ok_and(|removed| removed.is_empty())
    }

    /// Protects the default key, and returns the changes. Fails if the key is missing.
    async fn protect_default_key(&self, plan: &Plan) -> Result<Vec<String>, Failure> {
        let Some(name) = plan
            .wanted
            .known_default_key()
            .filter(|_| !self.args.no_protect)
        else {
            return Ok(Vec::new());
        };

        match default_keys::existing_key(self.client, name).await {
            Ok(Some(key)) => key_protection::protect(self.client, name, &key).await,
            // Never create the key here: it would take the name of a store's real key.
            Ok(None) if plan.is_first() => Err(self.refused(&format!(
                "the default key '{name}' does not exist, and nothing was changed.\n\
                 If the store has never had a key, run: kes key create --if-missing {name}\n\
                 Otherwise it must keep its key. Name that in '--default-key' and '--keys'. If it \
                 is in MINIO_KMS_SECRET_KEY, first add it with 'kes key import'; see \
                 deploy/from-static-key.md"
            ))),
            Ok(None) => Err(Failure::Refused(format!(
                "the default key '{name}' does not exist, so do not start MinIO. Bring the key \
                 back with 'kes key restore {name}' or 'kes cluster snapshot merge', and repeat \
                 this command. If MinIO runs with another key, name that in '--default-key'"
            ))),
            Err(error) if error.status() == Some(403) => {
                print_notice(
                    Unchecked::from(error)
                        .notice("whether the default key exists and is protected"),
                );
                Ok(Vec::new())
            }
            Err(error) => {
                Err(error).or_failure(&format!("failed to find the default key '{name}': "))
            }
        }
    }

    /// Writes the policy where needed, and returns the changes.
    async fn write_policy(&self, plan: &Plan) -> Result<Vec<String>, ClientError> {
        let mut changes = [&plan.rule_changes[..], &plan.default_key_changes].concat();
        changes.extend(
            plan.newer_rules
                .iter()
                .map(|rule| format!("new rule {rule}")),
        );
        if changes.is_empty() {
            return Ok(changes);
        }

        let rules = &plan.wanted.rules;
        match self.client.write_policy(self.name, rules).await {
            // The policy is in a configuration file, or this user may not change it. It still
            // gives the same access, so the rest of the grant can continue.
            Err(
                ClientError::NotClustered
                | ClientError::Api {
                    status: 403 | 409, ..
                },
            ) if plan.rule_changes.is_empty() => {
                warn_of_unwritten_rules(plan);
                Ok(Vec::new())
            }
            result => result.map(|()| changes),
        }
    }

    /// Writes and assigns the policy where needed, and returns the changes.
    async fn change_server(&self, plan: &Plan) -> Result<Vec<String>, ClientError> {
        let mut changes = self.write_policy(plan).await?;

        if !plan.is_assigned && !plan.changes_only_rules {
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
        // A store that names its default key has run before, and has its own setting.
        let auto_encrypts =
            plan.is_first() && default_key.is_some() && self.args.default_key.is_none();
        let client = ClientSettings {
            kind,
            default_key,
            auto_encrypts,
            apis: &plan.apis.settings,
        };
        let written = credentials.write(self.name, client, &plan.servers);

        if written.is_err() && credentials.is_new && !self.directory.join("apikey").exists() {
            // Ignore the error: the API key is lost, so the assignment gives no client access.
            let _ = self.client.delete_identity(self.identity).await;
        }
        Ok(written?)
    }
}

/// Warns of the optional rules of `plan`, which the user must add to the policy by other means.
fn warn_of_unwritten_rules(plan: &Plan) {
    let advice = if plan.newer_rules.is_empty() {
        format!(
            "To guard the default key, add '{}' to its 'allow' rules, and give it these 'deny' \
             rules:\n{}",
            default_key_rule(plan.wanted.default_key.as_deref().unwrap_or_default()),
            indented(&plan.wanted.rules.deny.0)
        )
    } else {
        format!(
            "To let the application rewrap and describe its keys, add these 'allow' rules:\n{}",
            indented(&plan.newer_rules)
        )
    };
    let warning = format!(
        "this command cannot change the policy. {}",
        advice.trim_end()
    );
    print_labeled_error("WARNING:", &warning);
}
