//! Decides what a [grant](keswick_deployment::grant) changes, or refuses it. Nothing here changes a
//! server or a file.
//!
//! The settings of an application are environment variables, in the files `env`, `service.env` and
//! `tenant.env`. A further identity inherits the settings of the application's *first identity*,
//! whose directory is `APPLICATION-access`. `kes access revoke` deletes the policy, but leaves the
//! directories.
//!
//! A policy can record the name of the
//! [default key](keswick_application_rights::default_keys::DefaultKeys) in a rule. Without such a
//! rule, the name is inferred from the policy's key pattern.

use std::collections::BTreeSet;

use keswick_application_rights::default_keys;
use keswick_application_rights::overlap;
use keswick_application_rights::preset::{
    Preset, SIDECAR_RULE, creation_rule, default_key_rule, newer_rules, recorded_default_key,
};
use keswick_base::text::quoting::quote;
use keswick_client::ClientError;
use keswick_deployment::grant::client_kind::ClientKind;
use keswick_deployment::grant::credentials::Credentials;
use keswick_deployment::grant::trust::Servers;
use keswick_deployment::grant::variable_files::VariableFiles;
use keswick_deployment::grant::wanted::Wanted;
use keswick_wire::error::{IDENTITY_NOT_FOUND, POLICY_NOT_FOUND};
use keswick_wire::policy::PolicyResponse;
use keswick_wire::policy_request::WritePolicyRequest;

use super::apis::Apis;
use super::{Grant, command_for_api_key, find_servers, indented, usage, usual_directory};
use crate::access::{key_protection, login_roles_of};
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::print_labeled_error;
use crate::unchecked::print_notice;

/// What the application gets, and how that differs from what it has.
pub(super) struct Plan {
    pub(super) wanted: Wanted,
    pub(super) credentials: Credentials,
    pub(super) servers: Servers,
    pub(super) apis: Apis,
    /// The default keys that MinIO has had so far, and that the wanted one replaces.
    pub(super) former_default_keys: BTreeSet<String>,
    /// Whether a policy of the application's name exists.
    pub(super) has_policy: bool,
    /// Whether the application has clients, but its directory is not here. It then gets no further
    /// API key, and no files are written.
    pub(super) changes_only_rules: bool,
    /// The changes of the policy in words. If there are none, the policy is not written.
    pub(super) rule_changes: Vec<String>,
    /// The rules that the preset has gained since the policy was written, and that the policy gets.
    /// They need no `--force`.
    pub(super) newer_rules: Vec<String>,
    /// Whether the identity has the policy already.
    pub(super) is_assigned: bool,
    /// The changes that record and guard the default key in an existing policy, in words.
    pub(super) default_key_changes: Vec<String>,
    /// Whether the grant withdraws a right.
    pub(super) withdraws_rights: bool,
    /// Names of the other policies that can use the same keys or secrets, or `None` if not all
    /// policies could be read.
    pub(super) overlaps: Option<Vec<String>>,
}

impl Plan {
    /// Returns whether the application has neither a policy nor settings yet.
    pub(super) fn is_first(&self) -> bool {
        !self.has_policy && !self.has_former_files()
    }

    /// Returns whether an earlier grant has left settings, for this identity or for the first one.
    /// The kind of client is read from these settings, and so is unknown without them.
    pub(super) fn has_former_files(&self) -> bool {
        self.credentials.variables.client_kind().is_some()
    }
}

impl Grant<'_> {
    /// Compares the flags with the server, and with the existing or generated `credentials`, which
    /// it completes with inherited settings. Warns of what the application would lose.
    pub(super) async fn plan(&self, mut credentials: Credentials) -> Result<Plan, Failure> {
        let servers = find_servers(self.client, self.args, self.directory).await?;
        let policy = match self.client.get_policy(self.name).await {
            Err(error) if error.is_api(404, POLICY_NOT_FOUND) => None,
            policy => Some(policy.or_failure(&self.context)?),
        };

        let has_policy = policy.is_some();
        let lacks_directory = has_policy && credentials.is_new;
        let changes_only_rules =
            lacks_directory && self.args.out.is_none() && self.has_clients().await;
        if (lacks_directory && self.args.reuse) || (changes_only_rules && self.has_file_flags()) {
            return Err(self.refused(&format!(
                "there is no API key in '{}'. Run this command in the folder that contains the \
                 application's directory. For a further API key, run: {}",
                self.directory.display(),
                command_for_api_key(self.name, policy.as_ref().and_then(Preset::of))
            )));
        }
        if credentials.is_new {
            self.inherit_settings(&mut credentials, &servers, has_policy)?;
        }
        let mut wanted = self.wanted(policy.as_ref(), &credentials.variables)?;
        self.prepare_sidecar(&mut credentials, &mut wanted, has_policy)
            .await?;

        // Print these warnings before `rule_changes` refuses the grant, so that the user reads them
        // before repeating the command with '--force'.
        if let Some(policy) = &policy {
            wanted
                .warn_of_withdrawn_keys(self.client, policy, print_notice)
                .await;
        }
        if !wanted.may_be_minio() {
            key_protection::warn_of_dropped(policy.as_ref(), &credentials.variables);
        }

        let looks_like_new_store = wanted.may_be_minio()
            && !self.keys.is_empty()
            && credentials.variables.client_kind().is_none();
        if has_policy && looks_like_new_store && !self.args.force {
            return Err(self.refused(&format!(
                "a store of this name exists, and its directory is not here. Give another store \
                 its own name and keys. To change this store's keys, add '--force'. For a further \
                 API key, run: {}",
                command_for_api_key(self.name, policy.as_ref().and_then(Preset::of))
            )));
        }

        let has_sidecar = credentials.sidecar.is_some();
        let mut newer_rules = policy.as_ref().map(newer_rules).unwrap_or_default();
        newer_rules.retain(|rule| wanted.rules.allow.0.contains(rule));
        let rule_changes =
            self.rule_changes(policy.as_ref(), &wanted.rules, &newer_rules, has_sidecar)?;
        let is_assigned = !credentials.is_new && self.is_assigned().await?;
        if self.args.protect && !wanted.may_be_minio() {
            return Err(usage("'--protect' needs the preset 'object-store'"));
        }

        let withdraws_rights = policy
            .as_ref()
            .is_some_and(|policy| !policy.allow.0.is_subset(&wanted.rules.allow.0));
        let overlaps = overlap::check(
            self.client,
            self.name,
            policy.as_ref(),
            &wanted.rules,
            self.args.force,
            print_notice,
        )
        .await
        .map_err(|problem| self.refused(&problem))?;

        // Writing the policy would activate its inactive rules for KV secrets.
        let may_write = !rule_changes.is_empty()
            || policy
                .as_ref()
                .is_none_or(|policy| !policy.kv_rules_inactive);
        let default_key_changes = if may_write {
            self.add_default_key_rules(policy.as_ref(), &mut wanted)
        } else {
            Vec::new()
        };

        Ok(Plan {
            apis: self.check_apis(&credentials).await?,
            default_key_changes,
            withdraws_rights,
            overlaps,
            former_default_keys: self.former_default_keys(
                policy.as_ref(),
                &credentials.variables,
                &wanted,
            ),
            wanted,
            credentials,
            servers,
            has_policy,
            changes_only_rules,
            rule_changes,
            newer_rules,
            is_assigned,
        })
    }

    /// Returns whether an identity or a login role has the policy, or may have it.
    async fn has_clients(&self) -> bool {
        let identities = self.client.list_identities_for(self.name).await;
        !identities.is_ok_and(|identities| identities.is_empty())
            || !login_roles_of(self.client, self.name).await.is_empty()
    }

    /// Returns whether a flag is given that has no effect without the application's files.
    fn has_file_flags(&self) -> bool {
        let args = self.args;
        let has_sidecar_flag = args.sidecar || args.no_sidecar || args.sidecar_port.is_some();
        has_sidecar_flag
            || args.default_key.is_some()
            || args.service_dir.is_some()
            || !args.endpoints.is_empty()
            || !args.api.is_empty()
    }

    /// Adds the rules that record the default key and deny creating it to `wanted`. They take no
    /// key from MinIO, and so need no `--force`. Returns the changes.
    fn add_default_key_rules(
        &self,
        policy: Option<&PolicyResponse>,
        wanted: &mut Wanted,
    ) -> Vec<String> {
        let Some(key) = wanted.known_default_key().map(str::to_owned) else {
            return Vec::new();
        };
        let rules = &mut wanted.rules;

        let mut changes = Vec::new();
        match policy.and_then(recorded_default_key) {
            Some(recorded) if recorded == key => {}
            // Only the flag may replace a recorded key.
            Some(recorded) if self.args.default_key.is_none() => {
                let warning = format!(
                    "these files have the default key '{key}', but the policy records \
                     '{recorded}'; repeat this command with '--default-key' and the key that MinIO \
                     runs with"
                );
                print_labeled_error("WARNING:", &warning);
            }
            former => {
                if let Some(former) = former {
                    rules.allow.0.remove(&default_key_rule(former));
                }
                if rules.allow.0.insert(default_key_rule(&key)) {
                    changes.push(format!("recorded the default key {key}"));
                }
            }
        }

        if !self.args.no_protect && rules.deny.0.insert(creation_rule(&key)) {
            changes.push(format!("denied creating the default key {key} again"));
        }
        changes
    }

    /// Copies the settings of the application's first identity to the new `credentials`, if the
    /// directory of that identity is available.
    fn inherit_settings(
        &self,
        credentials: &mut Credentials,
        servers: &Servers,
        has_policy: bool,
    ) -> Result<(), Failure> {
        let first_directory = usual_directory(self.name);
        // Without a policy, the application was either revoked, or `first_directory` is for another
        // cluster. Inherit only in the first case, in which that directory names our servers.
        let is_of_this_cluster = has_policy || servers.match_credentials_in(&first_directory);
        if is_of_this_cluster {
            credentials.inherit_from(&first_directory)?;
        }
        Ok(())
    }

    /// If `credentials` have a [sidecar](keswick_keystore::kes::KesStore), adds the rule and the
    /// mount paths that it needs.
    ///
    /// Fails if no sidecar can serve the `wanted` rights. But a sidecar that was merely inherited
    /// from a revoked identity is dropped instead.
    async fn prepare_sidecar(
        &self,
        credentials: &mut Credentials,
        wanted: &mut Wanted,
        has_policy: bool,
    ) -> Result<(), Failure> {
        let Some(sidecar) = &mut credentials.sidecar else {
            return Ok(());
        };

        if let Err(problem) = wanted.add_sidecar() {
            let is_requested = self.args.sidecar || self.args.sidecar_port.is_some();
            // Unless a flag requests it, a new identity has a sidecar only by inheritance. A
            // missing policy then means that the first identity was revoked.
            let is_from_revoked_identity = credentials.is_new && !has_policy;
            if is_from_revoked_identity && !is_requested {
                credentials.sidecar = None;
                return Ok(());
            }
            return Err(usage(problem));
        }

        // Clients other than MinIO may use the sidecar's Vault transit API, which must have the
        // same mount paths as the nodes.
        if wanted.kind != ClientKind::Minio {
            sidecar.add_mounts_of(self.client, print_notice).await;
        }
        Ok(())
    }

    /// Returns the default keys of the `files` and of the `policy` that the `wanted` one replaces.
    fn former_default_keys(
        &self,
        policy: Option<&PolicyResponse>,
        files: &VariableFiles,
        wanted: &Wanted,
    ) -> BTreeSet<String> {
        let Some(new) = &wanted.default_key else {
            return BTreeSet::new();
        };

        // Collect the keys of all three files. `tenant.env` is the one for MinIO's Operator.
        let mut keys = BTreeSet::new();
        keys.extend(files.default_keys().into_iter().map(str::to_owned));
        keys.extend(files.tenant.default_key().map(str::to_owned));

        // Add the policy's key. An inferred key can always be replaced, but a recorded one only by
        // '--default-key'.
        if let Some(policy) = policy {
            let is_inferred = recorded_default_key(policy).is_none();
            if is_inferred || self.args.default_key.is_some() {
                keys.extend(default_keys::of_policy(policy));
            }
        }

        keys.remove(new);
        keys
    }

    /// Returns the rules and the default key that follow from the flags, and from the application's
    /// existing `policy` and `files`.
    fn wanted(
        &self,
        policy: Option<&PolicyResponse>,
        files: &VariableFiles,
    ) -> Result<Wanted, Failure> {
        let keys = self.keys.clone();
        let kv = self.kv.clone();
        let mut wanted = Wanted::new(self.args.preset, keys, kv, policy, files).map_err(usage)?;

        if let Some(key) = &self.args.default_key {
            wanted.set_default_key(key).map_err(usage)?;
        }
        Ok(wanted)
    }

    /// Describes how `rules` differ from the existing `policy`. Leaves out the `newer_rules`.
    /// Fails if `rules` would replace other rules, unless `--force` is given.
    fn rule_changes(
        &self,
        policy: Option<&PolicyResponse>,
        rules: &WritePolicyRequest,
        newer_rules: &[String],
        has_sidecar: bool,
    ) -> Result<Vec<String>, Failure> {
        let Some(policy) = policy else {
            return Ok(vec!["created the policy".to_owned()]);
        };

        let added_rules = rules
            .allow
            .0
            .difference(&policy.allow.0)
            .filter(|rule| !newer_rules.contains(rule));
        let removed_rules = policy.allow.0.difference(&rules.allow.0);
        let removed_denials = policy.deny.0.difference(&rules.deny.0);

        let mut changes = Vec::new();
        changes.extend(added_rules.clone().map(|rule| format!("new rule {rule}")));
        changes.extend(removed_rules.map(|rule| format!("removed rule {rule}")));
        changes.extend(removed_denials.map(|rule| format!("removed 'deny' rule {rule}")));

        // Inactive rules for KV secrets grant nothing until the policy is written again. Activating
        // them is therefore a change, even if the rules stay the same.
        if policy.kv_rules_inactive && !self.args.kv.is_empty() {
            changes.push("activated the KV rules, for all identities of the policy".to_owned());
        }

        // The rule for a sidecar's health check replaces nothing, so adding it needs no '--force'.
        let adds_only_sidecar = has_sidecar && changes.len() == 1 && added_rules.eq([SIDECAR_RULE]);
        if !changes.is_empty() && !adds_only_sidecar && !self.args.force {
            return Err(self.refused(&format!(
                "a policy of this name has other rules; see 'kes policy show {}'. Use '--force' to \
                 replace them, with these changes:\n{}",
                self.name,
                indented(&changes).trim_end()
            )));
        }
        Ok(changes)
    }

    /// Returns whether the identity in the directory has the policy. Fails if it has other rights,
    /// or may have been revoked.
    async fn is_assigned(&self) -> Result<bool, Failure> {
        let directory = self.directory.display();
        match self.client.describe_identity(self.identity).await {
            Ok(description) if description.policy == self.name => Ok(true),
            Ok(description) => {
                // Only the configured admin is described without a policy name.
                let owner = if description.policy.is_empty() {
                    "the admin"
                } else {
                    &quote(&description.policy)
                };
                Err(self.refused(&format!(
                    "'{directory}' has the credentials of {owner}; choose another directory with \
                     '--out'"
                )))
            }
            Err(error) if error.is_api(404, IDENTITY_NOT_FOUND) => {
                // The API key may have been revoked, so giving it access needs '--reuse'. A server
                // without a cluster needs no such guard, because this command can't assign a policy
                // there.
                let may_reuse = self.args.reuse
                    || matches!(
                        self.client.cluster_status().await,
                        Err(ClientError::NotClustered)
                    );
                if !may_reuse {
                    return Err(self.refused(&format!(
                        "the API key in '{directory}' was revoked, or is for another cluster. For \
                         a new API key, choose another directory with '--out'. \
                         To give this one access, use '--reuse'"
                    )));
                }
                Ok(false)
            }
            Err(error) => Err(error).or_failure(&self.context),
        }
    }

    pub(super) fn refused(&self, problem: &str) -> Failure {
        Failure::Refused(format!("{}{problem}", self.context))
    }
}
