//! `kes access`: gives an application an identity and a policy in one step, or ends its access.
//!
//! The server has no state for applications. An application is a policy of the same name, and the
//! identities that have it.

mod admins;
pub(crate) mod args;
mod client_kind;
mod credentials;
pub(crate) mod default_keys;
mod grant;
mod list;
mod policies;
mod preset;
mod secrets;
pub(crate) mod sidecar;
mod trust;
mod users;
mod variable_files;

use keswick_base::name::is_valid_name;
use keswick_base::text::quoting::quote;
use keswick_client::{Client, ClientError};
use keswick_wire::error::POLICY_NOT_FOUND;
use keswick_wire::policy::PolicyResponse;
use serde_json::json;

use self::args::{AccessCommand, RevokeArgs};
use self::preset::Preset;
use super::args::positional::Arguments;
use super::connect::{self, rights::existing_policy};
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
    match is_valid_name(name) {
        true => Ok(name),
        false => Err(arguments.usage(format!(
            "{} is not a valid name; use up to 80 letters, digits, '-' and '_'",
            quote(name)
        ))),
    }
}

/// Returns the server's login roles that name the policy `name`. Reports it if they can't be read.
async fn login_roles_of(client: &Client, name: &str) -> Vec<String> {
    let list = client.roles_and_admins(name).await;
    list.or_report("whether login roles name this policy")
        .and_then(|mut list| list.login_roles.remove(name))
        .unwrap_or_default()
}

/// Prints what a later grant needs to know about the deleted `policy`.
fn note_how_to_grant_again(policy: &PolicyResponse) {
    if Preset::of(policy).is_none() {
        let rules = json!({ "allow": policy.allow.0, "deny": policy.deny.0 });
        print_note(&format!(
            "the policy was a custom one. To give the access back, first create it again with \
             these rules: {rules}"
        ));
    } else if let Some(key) = default_keys::of_policy(policy) {
        print_note(&format!(
            "this was the policy of an object store. To give the access back without its \
             directory, add '--preset object-store --default-key {key}' to the grant"
        ));
    }
}

async fn revoke(args: &RevokeArgs) -> Result<(), Failure> {
    let name = application(&mut Arguments::new("kes access revoke", &args.rest))?;
    let client = connect::connect(&args.connection)?.client;

    let context = format!("failed to end the access of {}: ", quote(name));
    if let Some(identity) = admins::identity_of(&client, name)
        .await
        .or_failure(&context)?
    {
        return admins::revoke(&client, name, &identity, args.json).await;
    }

    let policy = existing_policy(&client, name).await;
    let deleted = match client.delete_policy(name).await {
        Err(ClientError::NotClustered) => match client.describe_policy(name).await {
            Ok(_) => {
                return Err(Failure::Refused(format!(
                    "{context}a server without a cluster has its policies in its configuration. \
                     Remove the policy there, and run 'kes reload'"
                )));
            }
            Err(error) => Err(error),
        },
        deleted => deleted,
    };

    let existed = match deleted {
        // An earlier attempt whose result is unknown may have deleted the policy.
        Err(error) if error.is_api(404, POLICY_NOT_FOUND) => {
            error.is_result_unknown() && !matches!(policy, Ok(None))
        }
        deleted => deleted.map(|()| true).or_failure(&context)?,
    };

    // Check even if nothing has changed, so that a repeated command shows the progress.
    let unconfirmed = unconfirmed::warn_of_members(&client).await;
    if !existed {
        let warning = format!(
            "there is no policy {}, so nothing was changed; 'kes policy ls' lists the names",
            quote(name)
        );
        print_labeled_error("WARNING:", &warning);
    }

    if let Some(Some(policy)) = policy.or_report("which rules the policy had") {
        note_how_to_grant_again(&policy);
    }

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

    match (args.json, existed) {
        (true, _) => Output::detect().print_json(
            &json!({
                "policy": name,
                "existed": existed,
                "login_roles": roles,
                "unconfirmed": unconfirmed,
            }),
            true,
        ),
        (false, true) => Output::detect().print(&format!("Ended the access of {}\n", quote(name))),
        (false, false) => Ok(()),
    }
}
