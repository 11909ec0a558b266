//! Lists every policy as an [`Application`], with the identities and login roles that have it.

use std::collections::BTreeMap;

use keswick_client::{Client, ClientError};
use keswick_wire::policy::{PolicyList, PolicyResponse};
use serde::Serialize;

use super::assignments::Assignment;
use super::preset::{Preset, keys_of};
use super::secrets::patterns_of;
use super::{assignments, policies};

/// A policy and its clients, or a named admin, in the form of the JSON output of `kes access ls`.
#[derive(Default, Serialize)]
pub struct Application {
    /// Name of the policy or of the admin.
    pub name: String,
    /// Name of the preset, `custom`, or `None` if login roles name a policy that doesn't exist.
    pub preset: Option<&'static str>,
    /// Key patterns of the preset.
    pub keys: Vec<String>,
    /// Patterns of the KV secrets on which the application may do everything.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kv: Vec<String>,
    /// Identities that have the policy.
    pub identities: Vec<String>,
    /// Entries of the setting `transit.login` that give the policy to the clients that log in.
    pub login_roles: Vec<String>,
}

/// Reads all applications, followed by the named admins. Both are sorted by name.
pub async fn list(client: &Client) -> Result<Vec<Application>, ClientError> {
    let policies = policies::all(client).await?;
    let assignments = assignments::describe(client, &client.list_identities("*").await?).await?;
    // The empty prefix selects all login roles and named admins.
    let list = client.roles_and_admins("").await?;
    Ok(combine(&policies, assignments, list))
}

/// Builds the result of [`list`] from what has been read. `list` has the login roles and admins.
pub fn combine(
    policies: &[PolicyResponse],
    assignments: Vec<Assignment>,
    list: PolicyList,
) -> Vec<Application> {
    let mut applications = BTreeMap::<_, Application>::new();
    for policy in policies {
        let preset = Preset::of(policy);
        let application = applications.entry(policy.name.clone()).or_default();
        application.preset = Some(preset.map_or("custom", Preset::name));
        if preset.is_some() {
            application.keys = keys_of(policy).into_iter().map(str::to_owned).collect();
        }
        // Inactive rules for KV secrets are listed in the policy, but grant nothing.
        if preset.is_some() && !policy.kv_rules_inactive {
            application.kv = patterns_of(policy).into_iter().map(str::to_owned).collect();
        }
    }

    for assignment in assignments {
        if let Some(application) = applications.get_mut(&assignment.description.policy) {
            application.identities.push(assignment.identity);
        }
    }

    for (policy, roles) in list.login_roles {
        applications.entry(policy).or_default().login_roles = roles;
    }

    let admins = list.admins.into_iter().map(|(name, identity)| Application {
        name,
        preset: Some(Preset::Admin.name()),
        identities: vec![identity],
        ..Application::default()
    });
    applications
        .into_iter()
        .map(|(name, application)| Application {
            name,
            ..application
        })
        .chain(admins)
        .collect()
}
