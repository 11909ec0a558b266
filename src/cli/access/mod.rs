//! `kes access`: gives an application an identity and a policy in one step, or ends its access.
//!
//! The server has no state for applications. An application is a policy of the same name, and the
//! identities that have it.

mod admins;
pub(crate) mod args;
mod credentials;
pub(crate) mod default_keys;
mod grant;
mod list;
mod preset;
mod secrets;
mod service_file;
pub(crate) mod sidecar;
mod trust;

use keswick_base::name::is_valid_name;
use keswick_base::text::quoting::quote;
use keswick_client::{Client, ClientError};
use keswick_wire::error::POLICY_NOT_FOUND;
use serde_json::json;

use self::args::{AccessCommand, RevokeArgs};
use super::args::positional::Arguments;
use super::connect;
use super::failure::{Failure, OrFailure};
use super::terminal::output::{Output, print_labeled_error};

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

/// Returns the server's login roles that name the policy `name`. Warns if they can't be read.
async fn login_roles_of(client: &Client, name: &str) -> Vec<String> {
    match client.roles_and_admins(name).await {
        Ok(mut list) => list.login_roles.remove(name).unwrap_or_default(),
        Err(error) => {
            print_labeled_error(
                "WARNING:",
                &format!("it is unknown whether login roles name this policy: {error}"),
            );
            Vec::new()
        }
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
        Err(error) if error.is_api(404, POLICY_NOT_FOUND) => false,
        deleted => deleted.map(|()| true).or_failure(&context)?,
    };
    if !existed {
        let warning = format!(
            "there is no policy {}, so nothing was changed; 'kes policy ls' lists the names",
            quote(name)
        );
        print_labeled_error("WARNING:", &warning);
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
            &json!({ "policy": name, "existed": existed, "login_roles": roles }),
            true,
        ),
        (false, true) => Output::detect().print(&format!("Ended the access of {}\n", quote(name))),
        (false, false) => Ok(()),
    }
}
