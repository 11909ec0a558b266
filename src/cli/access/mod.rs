//! `kes access`: gives an application an identity and a policy in one step, or ends its access.
//!
//! The server has no state for applications. An application is a policy of the same name, and the
//! identities that have it.
//!
//! `kes access` manages [named admins](keswick_state_machine::AdminRecord) too.

mod admins;
pub(crate) mod args;
mod grant;
mod key_protection;
mod list;

use std::path::{Path, PathBuf};
use std::time::Duration;

use keswick_application_rights::admins::identity_of;
use keswick_application_rights::preset::{Preset, keys_of};
use keswick_application_rights::{default_keys, secrets};
use keswick_base::name::is_valid_name;
use keswick_base::os::system;
use keswick_base::text::quoting::quote;
use keswick_client::rights::{existing_identity, existing_policy};
use keswick_client::unchecked::Unchecked;
use keswick_client::{Client, ClientError};
use keswick_deployment::api_key_file::read_api_key;
use keswick_deployment::grant::credentials::API_KEY_FILE;
use keswick_wire::error::POLICY_NOT_FOUND;
use keswick_wire::message_texts::CLUSTER_FULL;
use keswick_wire::policy::PolicyResponse;
use serde_json::json;
use tokio::time::timeout;

use self::args::{AccessCommand, RevokeArgs};
use super::args::positional::Arguments;
use super::connect;
use super::failure::{Failure, OrFailure};
use super::terminal::output::{Output, print_labeled_error, print_note};
use super::unchecked::OrReport as _;
use super::unconfirmed;

/// Runs `kes access`.
pub(crate) async fn run(command: &AccessCommand) -> Result<(), Failure> {
    match command {
        AccessCommand::Grant(args) => grant::run(args).await,
        AccessCommand::Ls(args) => list::run(args).await,
        AccessCommand::Revoke(args) => revoke(args).await,
    }
}

/// Returns the only argument, the name of the application.
fn application<'a>(arguments: &mut Arguments<'a>) -> Result<&'a str, Failure> {
    let name = arguments.required("application")?;
    arguments.finish()?;
    if !is_valid_name(name) {
        return Err(arguments.usage(format!(
            "{} is not a valid name; use up to 80 letters, digits, '-' and '_'",
            quote(name)
        )));
    }
    Ok(name)
}

/// Returns the server's login roles that name the policy `name`. If they can't be read, tells the
/// user so, and returns an empty list.
async fn login_roles_of(client: &Client, name: &str) -> Vec<String> {
    let list = client.roles_and_admins(name).await;
    list.or_report("whether login roles name this policy")
        .and_then(|mut list| list.login_roles.remove(name))
        .unwrap_or_default()
}

/// Returns where the credentials of the application `name` are, unless `--out` is given.
fn usual_directory(name: &str) -> PathBuf {
    format!("{name}-access").into()
}

/// Prints what a later grant needs to know about the deleted `policy`.
fn note_how_to_grant_again(policy: &PolicyResponse) {
    let Some(preset) = Preset::of(policy) else {
        let rules = json!({ "allow": policy.allow.0, "deny": policy.deny.0 });
        print_note(&format!(
            "the policy was a custom one. To give the access back, first create it again with \
             these rules: {rules}"
        ));
        return;
    };

    // Inactive rules for KV secrets are listed in the policy, but grant nothing. Leave them out,
    // because a grant with '--kv' would give access that the application didn't have.
    let kv = if policy.kv_rules_inactive {
        Vec::new()
    } else {
        secrets::patterns_of(policy)
    };

    let options = [
        ("--preset", preset.name().to_owned()),
        ("--keys", keys_of(policy).join(",")),
        ("--kv", kv.join(",")),
        (
            "--default-key",
            default_keys::of_policy(policy).unwrap_or_default(),
        ),
    ];
    let options = options
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(option, value)| format!("{option} {}", system::SHELL.word(value)))
        .collect::<Vec<_>>();
    print_note(&format!(
        "to give the same access back, grant it with '--reuse' for the same API key, with its \
         former '--api', if any, and with: {}",
        options.join(" ")
    ));
}

/// Warns if the cluster would refuse to create a deleted policy again.
async fn warn_if_cluster_is_full(client: &Client) {
    // Ignore the errors: the check of the members reports them.
    let Ok(Ok(status)) = timeout(Duration::from_secs(1), client.cluster_status()).await else {
        return;
    };
    if status.problem.starts_with(CLUSTER_FULL) {
        let warning = format!("a new grant fails as long as {}", status.problem);
        print_labeled_error("WARNING:", &warning);
    }
}

/// Returns whether the API key in `file` has access without the deleted policy `name`, and warns
/// if so.
///
/// A policy in the server's configuration file can also list the identity, and then takes
/// precedence over the assignment in the cluster. The server reports such an identity under the
/// configured policy, not under `name`. So the identity can't be found by the application's name,
/// and must be computed from its API key.
async fn warn_if_still_served(client: &Client, name: &str, file: &Path) -> bool {
    let lookup = async {
        let key = read_api_key(file).map_err(|error| Unchecked::Unavailable(error.to_string()))?;
        let identity = key.identity();
        let description = existing_identity(client, identity.as_str()).await?;
        Ok::<_, Unchecked>(description.map(|description| (identity, description.policy)))
    };

    let question = "whether a policy of the configuration file still serves the application";
    let Some((identity, policy)) = lookup.await.or_report(question).flatten() else {
        // The lookup has failed, or the server doesn't know the identity.
        return false;
    };
    // Only the configured admin is described without a policy name.
    let is_admin = policy.is_empty();
    if is_admin || policy == name {
        return false;
    }

    let warning = format!(
        "the identity {identity} of '{}' still has access, through the policy {}. Remove it from \
         that policy in the configuration file and run 'kes reload', or, if the policy is the \
         cluster's, run 'kes identity rm'",
        file.display(),
        quote(&policy)
    );
    print_labeled_error("WARNING:", &warning);
    true
}

/// Deletes the policy `name`, and returns whether it existed. `may_have_existed` is false if a
/// lookup before the deletion has found no such policy. `context` is the start of error messages.
async fn delete_policy(
    client: &Client,
    name: &str,
    may_have_existed: bool,
    context: &str,
) -> Result<bool, Failure> {
    let deletion = match client.delete_policy(name).await {
        // A server without a cluster can't delete policies. That matters only if it has this one.
        Err(ClientError::NotClustered) => match client.describe_policy(name).await {
            Ok(_) => {
                return Err(Failure::Refused(format!(
                    "{context}a server without a cluster has its policies in its configuration. \
                     Remove the policy there, and run 'kes reload'"
                )));
            }
            Err(error) => Err(error),
        },
        deletion => deletion,
    };

    match deletion {
        Err(error) if error.is_api(404, POLICY_NOT_FOUND) => {
            // This 404 may be the response to a retry, after the first response was lost.
            let earlier_attempt_may_have_deleted = error.is_result_unknown();
            Ok(may_have_existed && earlier_attempt_may_have_deleted)
        }
        deletion => deletion.map(|()| true).or_failure(context),
    }
}

/// Runs `kes access revoke`: removes a named admin, or deletes the application's policy and warns
/// of the access that remains.
async fn revoke(args: &RevokeArgs) -> Result<(), Failure> {
    let name = application(&mut Arguments::new("kes access revoke", &args.rest))?;
    let client = connect::connect(&args.connection)?.client;

    let context = format!("failed to end the access of {}: ", quote(name));
    if let Some(identity) = identity_of(&client, name).await.or_failure(&context)? {
        return admins::revoke(&client, name, &identity, args.json).await;
    }

    // Read the rules before they are deleted, to tell the user how to grant them again.
    let policy = existing_policy(&client, name).await;
    let may_have_existed = !matches!(policy, Ok(None));
    let existed = delete_policy(&client, name, may_have_existed, &context).await?;

    // Warn of cluster members that have not confirmed the deletion. Do so even if nothing has
    // changed, so that a repeated command shows their progress.
    let (unconfirmed, ()) = tokio::join!(
        unconfirmed::warn_of_members(&client),
        warn_if_cluster_is_full(&client)
    );
    if !existed {
        let warning = format!(
            "there is no policy {}, so nothing was changed; 'kes policy ls' lists the names",
            quote(name)
        );
        print_labeled_error("WARNING:", &warning);
    }

    if let Some(policy) = policy.or_report("which rules the policy had").flatten() {
        note_how_to_grant_again(&policy);
    }

    let key_file = usual_directory(name).join(API_KEY_FILE);
    // If the policy existed, check even without a key file, so that the user learns that the check
    // was not possible.
    let is_still_served =
        (existed || key_file.exists()) && warn_if_still_served(&client, name, &key_file).await;

    let roles = login_roles_of(&client, name).await;
    if !roles.is_empty() {
        print_labeled_error(
            "WARNING:",
            &format!(
                "these login roles have no access now, but still name the policy: {}. Remove them \
                 from 'transit.login', or they and their unexpired tokens get the next policy of \
                 this name",
                roles.join(", ")
            ),
        );
    }

    match (args.json, existed && !is_still_served) {
        (true, _) => Output::detect().print_json(
            &json!({
                "policy": name,
                "existed": existed,
                "login_roles": roles,
                "unconfirmed": unconfirmed.names,
            }),
            true,
        ),
        (false, true) => Output::detect().print(&format!("Ended the access of {}\n", quote(name))),
        (false, false) => Ok(()),
    }?;
    if is_still_served {
        return Err(Failure::StillServed);
    }
    unconfirmed.result()
}
