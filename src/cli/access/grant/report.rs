//! Prints the result of a grant.
//!
//! The *former files* are those with the settings that an earlier grant has written for the
//! application.

use std::path::Path;

use keswick_base::text::quoting::{quote, shell_word};
use keswick_deployment::directory::inventory::{self, INVENTORY_FILE, deploy_command};
use keswick_deployment::environment_file::DEFAULT_KEY;
use keswick_deployment::grant::other_apis::Api;
use keswick_deployment::playbook::services::Application;
use keswick_wire::policy_request::WritePolicyRequest;
use serde_json::json;

use super::execution::Outcome;
use super::plan::Plan;
use super::{Grant, command_for_api_key, indented, usual_directory};
use crate::access::login_roles_of;
use crate::connect::dev_trust;
use crate::failure::Failure;
use crate::loaded_directory;
use crate::terminal::output::{Output, print_labeled_error, print_note, print_stderr};
use crate::unchecked::print_notice;
use crate::unconfirmed;

impl Grant<'_> {
    /// Prints the warnings and the result. Fails if the identity has no access yet.
    pub(super) async fn report(&self, plan: &Plan, outcome: Outcome) -> Result<(), Failure> {
        // A cluster member that has not yet applied changed rules may still allow what they have
        // withdrawn. A new policy needs no warning: a member catches up before it denies a request.
        let confirmation = if outcome.is_granted && plan.withdraws_rights {
            unconfirmed::warn_of_members(self.client).await.result()
        } else {
            Ok(())
        };
        let shell_key = std::env::var(DEFAULT_KEY).unwrap_or_default();
        plan.wanted
            .warn_of_keys(self.client, &shell_key, print_notice)
            .await;
        self.warn_of_guesses(plan);
        let roles = self.report_login_roles(plan).await;

        let output = Output::detect();
        let directory = self.directory.to_string_lossy();
        if self.args.json {
            let report = json!({
                "policy": self.name,
                "identity": (!plan.changes_only_rules).then_some(self.identity),
                "allow": plan.wanted.rules.allow.0,
                "deny": plan.wanted.rules.deny.0,
                "directory": (!plan.changes_only_rules).then_some(&directory),
                "granted": outcome.is_granted,
                "changes": outcome.changes,
                "login_roles": roles,
                "overlaps": plan.overlaps,
            });
            output.print_json(&report, /* may_indent */ true)?;
        } else if outcome.is_granted {
            output.print(&(self.text(plan, &outcome) + &outcome.api_steps))?;
        } else {
            // The server has no cluster, so the user must add the policy to its configuration file.
            output.print(&self.configuration(&plan.wanted.rules))?;
        }

        // Keep the steps out of the JSON and out of the section for the configuration.
        if self.args.json || !outcome.is_granted {
            print_stderr(&outcome.api_steps);
        }

        let has_aws_secret = outcome.api_urls.iter().any(|(api, _)| *api == Api::Aws);
        match outcome.default_key_failure {
            Some(failure) => Err(failure),
            None if outcome.is_granted => self
                .check_aws_secret(&plan.apis, has_aws_secret)
                .and(confirmation),
            None => Err(no_access(&directory)),
        }
    }

    /// Warns if the application has a policy already, but the command has found none of its files.
    /// The command then had to guess the application's settings, its
    /// [default key](keswick_application_rights::default_keys::DefaultKeys), and whether it is
    /// MinIO.
    fn warn_of_guesses(&self, plan: &Plan) {
        if plan.changes_only_rules {
            return;
        }

        let wanted = &plan.wanted;
        if let Some(key) = &wanted.default_key
            && wanted.is_default_key_guessed
        {
            let warning = format!(
                "the policy does not say which default key MinIO has, so the files have '{key}', \
                 and no key was protected. Repeat this command with '--default-key' and MinIO's \
                 {DEFAULT_KEY}"
            );
            print_labeled_error("WARNING:", &warning);
        }
        if !plan.has_policy || plan.has_former_files() {
            return;
        }

        if wanted.default_key.is_none() {
            // Without a default key, the new files lack MinIO's variables. That may be wrong for a
            // custom policy, which doesn't show whether its client is MinIO.
            if wanted.is_custom {
                print_note(
                    "with these files, MinIO would have no KMS. If the client is MinIO, repeat \
                     this command with '--default-key' and its MINIO_KMS_KES_KEY_NAME",
                );
            }
            return;
        }

        print_note(&format!(
            "there is no directory '{}' here. If MinIO has one, the new files lack its settings, \
             such as a sidecar or appended lines",
            usual_directory(self.name).display()
        ));
    }

    /// Prints and returns the login roles that have the policy too.
    async fn report_login_roles(&self, plan: &Plan) -> Vec<String> {
        let roles = login_roles_of(self.client, self.name).await;
        if !roles.is_empty() {
            // Changed rules also change the access of these roles, which the user may not expect.
            let label = if plan.rule_changes.is_empty() {
                "NOTE:"
            } else {
                "WARNING:"
            };
            let message = format!(
                "these login roles, and their unexpired tokens, also have this policy: {}",
                roles.join(", ")
            );
            print_labeled_error(label, &message);
        }
        roles
    }

    /// Formats the result and the next steps.
    fn text(&self, plan: &Plan, outcome: &Outcome) -> String {
        if plan.changes_only_rules {
            let changes = match &outcome.changes[..] {
                [] => "Nothing has changed.\n".to_owned(),
                changes => format!("Changes:\n\n{}\n", indented(changes)),
            };
            return format!(
                "{changes}'{}' is not here, so no files were written. The application keeps its \
                 API keys.\nFor a further API key, run:\n\n    {}\n",
                self.directory.display(),
                command_for_api_key(
                    self.name,
                    (!plan.wanted.is_custom).then_some(plan.wanted.preset)
                )
            );
        }

        let credentials = &plan.credentials;
        if outcome.changes.is_empty() && !credentials.is_new {
            return format!(
                "Identity {} has the policy {}.\nNothing has changed.\n",
                self.identity,
                quote(self.name)
            );
        }

        // For a new application, everything is new, so don't list the changes.
        let is_new_application = credentials.is_new && plan.is_first();
        let changes = (!is_new_application).then_some(&outcome.changes[..]);
        let mut text = self.summary(plan, changes);
        if let Some(steps) = self.playbook_steps(plan) {
            return text + &steps;
        }

        text += &format!(
            "{}\nKeep its credentials secret. A service reads them from 'service.env'. Load them \
             into a shell with:\n\n{}",
            plan.wanted.kind.description(credentials.sidecar.is_some()),
            indented(&outcome.load_commands)
        );
        text += &self.describe_apis(&outcome.api_urls);

        if credentials.sidecar.is_some() {
            text += &sidecar_steps(self.directory, credentials.service_directory.as_deref());
            if credentials.is_new && !is_new_application {
                text += "\nIf this API key replaces another one, restart sidecar and application\n\
                         together. For MinIO, install the files on all hosts, and then\n\
                         restart all at once. In Kubernetes, give the Secrets new names.\n";
            }
        }
        text
    }

    /// Returns how a playbook installs the files, or `None` if none does.
    fn playbook_steps(&self, plan: &Plan) -> Option<String> {
        let application = Application::named(self.name)?;
        let variable = match application {
            Application::Minio if plan.credentials.sidecar.is_none() => return None,
            // The playbook refuses to give MinIO another default key.
            Application::Minio if !plan.former_default_keys.is_empty() => return None,
            Application::Minio => " -e kes_restart_store=true",
            Application::Backup => "",
        };
        let target = plan.credentials.service_directory.as_deref()?;
        if target.trim_end_matches('/') != application.host_folder() {
            return None;
        }

        let cluster = loaded_directory::find(None).ok()??;
        if !cluster.join(INVENTORY_FILE).is_file() {
            return None;
        }

        let group = application.group();
        let mut steps = String::new();
        if self.directory != usual_directory(self.name) {
            steps += &format!("Move the new directory to '{}-access'. ", self.name);
        }
        if !inventory::has_group(&cluster, group) {
            steps += &format!("Add the hosts to the group '{group}' of the inventory. ");
        }
        let command = deploy_command(&shell_word(&cluster.to_string_lossy()));
        Some(format!(
            "{steps}Install the files with:\n\n    {command}{variable}\n"
        ))
    }

    /// Formats the rights and the changes. `changes` is `None` for a new application.
    fn summary(&self, plan: &Plan, changes: Option<&[String]>) -> String {
        let wanted = &plan.wanted;
        let changes = match changes {
            None => "",
            Some(changes) if wanted.may_be_minio() => &format!(
                "Changes; restart the object store if its files or its access have changed:\n\n\
                 {}\n",
                indented(changes)
            ),
            Some(changes) => &format!(
                "Changes; restart the application if its files have changed:\n\n{}\n",
                indented(changes)
            ),
        };

        let deny_section = if wanted.rules.deny.is_empty() {
            String::new()
        } else {
            format!("It denies:\n\n{}\n", indented(&wanted.rules.deny.0))
        };
        let default_key_section = wanted.default_key.as_ref().map_or_else(String::new, |key| {
            format!(
                "MinIO's default key is '{key}'.\n\
                 When MinIO runs, give each bucket an encryption rule, so that it never gets plain \
                 text.\nIf clients compare ETags, first see deploy/minio.md.\n\n    \
                 kes diagnose --store ALIAS --add-rules\n\n"
            )
        });

        format!(
            "Identity {identity} has the policy {policy}, which allows:\n\n{allow_rules}\n\
             {deny_section}{default_key_section}{changes}",
            identity = self.identity,
            policy = quote(self.name),
            allow_rules = indented(&wanted.rules.allow.0),
        )
    }

    /// Returns the policy as a section of a server's configuration.
    fn configuration(&self, rules: &WritePolicyRequest) -> String {
        let lists = [("allow", &rules.allow), ("deny", &rules.deny)]
            .into_iter()
            .filter(|(_, paths)| !paths.is_empty())
            .flat_map(|(name, paths)| {
                let items = paths.0.iter().map(|path| format!("    - {path}\n"));
                [format!("    {name}:\n")].into_iter().chain(items)
            })
            .collect::<String>();
        format!(
            "policy:\n  {}:\n{lists}    identities:\n    - {}\n",
            self.name,
            quote(self.identity)
        )
    }
}

/// Explains why the credentials in `directory` have no access at a server without a cluster.
fn no_access(directory: &str) -> Failure {
    if dev_trust::has_used_development_key() {
        let message = "the development server admits only its admin; for a server with policies, \
                       run 'kes init'";
        return Failure::Refused(message.to_owned());
    }

    Failure::Refused(format!(
        "the credentials are in '{directory}', but have no access yet: a server without a cluster \
         has its policies in its configuration. Add this policy there, and run 'kes reload'"
    ))
}

/// Returns how to start the sidecar of `directory`, which the hosts get as `service_directory`.
fn sidecar_steps(directory: &Path, service_directory: Option<&str>) -> String {
    let Some(target) = service_directory.map(|path| path.trim_end_matches('/')) else {
        return format!(
            "\nRun the sidecar beside the application:\n\n    kes sidecar {}\n",
            shell_word(&directory.to_string_lossy())
        );
    };

    format!(
        "\nOn each of the application's hosts, install the directory as {target}, and start the \
         sidecar;\nsee deploy/sidecar.md.\n"
    )
}
