//! `kes access ls`: lists every policy as an application, with the identities and login roles that
//! have it.
//!
//! A *login role* is an entry of the setting `transit.login`, which gives a policy to the clients
//! that log in with it. A *preset* is a template of rules, and a policy that matches no preset is
//! *custom*.

use std::collections::BTreeMap;

use keswick_client::{Client, ClientError};
use keswick_deployment::access::policies;
use keswick_deployment::access::preset::{Preset, keys_of};
use keswick_deployment::access::secrets::patterns_of;
use serde::Serialize;

use super::args::AccessListArgs;
use super::users;
use crate::args::positional::Arguments;
use crate::connect;
use crate::failure::{Failure, OrFailure as _};
use crate::identity::assignments;
use crate::terminal::output::Output;

/// One application, in the form of the JSON output.
#[derive(Default, Serialize)]
struct Application {
    name: String,
    /// Name of the preset, `custom`, or `None` if login roles name a policy that doesn't exist.
    preset: Option<&'static str>,
    /// Key patterns of the preset.
    keys: Vec<String>,
    /// Patterns of the KV secrets on which the application may do everything.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    kv: Vec<String>,
    identities: Vec<String>,
    login_roles: Vec<String>,
}

/// Runs `kes access ls`.
pub(super) async fn run(args: &AccessListArgs) -> Result<(), Failure> {
    Arguments::new("kes access ls", &args.rest).finish()?;
    let client = connect::connect(&args.connection)?.client;
    // With '--key' or '--kv', list only the clients that can use that key or KV secret.
    if let Some(target) = args.key.as_ref().or(args.kv.as_ref()) {
        return users::run(&client, target.clone(), args.json).await;
    }

    let applications = fetch(&client)
        .await
        .or_failure("failed to list the applications: ")?;

    let output = Output::detect();
    if args.json {
        return output.print_json(&applications, true);
    }

    let rows = applications.iter().map(|application| {
        [
            application.name.clone(),
            application.preset.unwrap_or("(no policy)").to_owned(),
            [&application.keys[..], &application.kv].concat().join(","),
            application.identities.len().to_string(),
            application.login_roles.join(","),
        ]
    });
    let header = ["Application", "Preset", "Keys", "Identities", "Login roles"];
    output.print(&output.table(header, rows))
}

/// Returns all applications, followed by the named admins. Both are sorted by name.
async fn fetch(client: &Client) -> Result<Vec<Application>, ClientError> {
    let mut applications = BTreeMap::<_, Application>::new();
    for policy in policies::all(client).await? {
        let preset = Preset::of(&policy);
        let application = applications.entry(policy.name.clone()).or_default();
        application.preset = Some(preset.map_or("custom", Preset::name));
        if preset.is_some() {
            application.keys = keys_of(&policy).into_iter().map(str::to_owned).collect();
        }
        // Inactive rules for KV secrets are listed in the policy, but grant nothing.
        if preset.is_some() && !policy.kv_rules_inactive {
            application.kv = patterns_of(&policy)
                .into_iter()
                .map(str::to_owned)
                .collect();
        }
    }

    for assignment in assignments::describe(client, &client.list_identities("*").await?).await? {
        if let Some(application) = applications.get_mut(&assignment.description.policy) {
            application.identities.push(assignment.identity);
        }
    }

    // The empty prefix selects all login roles and named admins.
    let list = client.roles_and_admins("").await?;
    for (policy, roles) in list.login_roles {
        applications.entry(policy).or_default().login_roles = roles;
    }

    let admins = list.admins.into_iter().map(|(name, identity)| Application {
        name,
        preset: Some(Preset::Admin.name()),
        identities: vec![identity],
        ..Application::default()
    });
    Ok(applications
        .into_iter()
        .map(|(name, application)| Application {
            name,
            ..application
        })
        .chain(admins)
        .collect())
}
