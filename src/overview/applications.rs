//! The applications, with their rights and their recent failures.

use std::collections::BTreeSet;

use keswick_access::authz::pattern::Pattern;
use keswick_application_rights::assignments::Assignment;
use keswick_application_rights::policies::rules_of;
use keswick_application_rights::preset::Preset;
use keswick_application_rights::users::changes_policies;
use keswick_application_rights::{applications, default_keys};
use keswick_diagnosis::Observations;
use keswick_wire::audit_search::ADMIN_POLICY;
use keswick_wire::diagnosis::ClientProblemKind;
use keswick_wire::kv::SecretRight;
use keswick_wire::policy::{PolicyList, PolicyResponse};
use keswick_wire::routes;
use serde::Serialize;

use crate::keys::{Keys, matching};
use crate::rights::Right;

/// A policy and its clients, or an admin.
#[derive(Default, Serialize)]
pub struct Application {
    /// Name of the policy or of the admin.
    pub name: String,
    /// Name of the preset, `custom`, or `None` if the policy is missing or could not be read.
    pub preset: Option<&'static str>,
    pub(crate) identities: Vec<String>,
    pub(crate) login_roles: Vec<String>,
    /// Whether the policy is known to have neither an identity nor a login role.
    #[serde(skip)]
    pub(crate) lacks_client: bool,
    /// Rights to keys. Empty for an admin, who has all.
    pub(crate) keys: Vec<Right>,
    /// Rights to KV secrets.
    pub(crate) kv: Vec<Right>,
    /// Whether the application may write or assign policies, and so can get further rights.
    pub(crate) changes_policies: bool,
    /// Default key of an object store, if it is known.
    pub(crate) default_key: Option<String>,
    /// Whether the object store creates its default key if that is missing.
    #[serde(skip)]
    pub(crate) creates_default_key: bool,
    /// Patterns for which the application lacks a key that it can't create.
    pub(crate) missing_keys: Vec<String>,
    /// Number of denied requests that the nodes remember, which they do for an hour after the last.
    pub denials: u64,
    /// Number of requests that have failed for another cause on the client's side, counted alike.
    pub failures: u64,
}

impl Application {
    /// Returns the applications of the sorted `policies`, followed by the admins.
    pub(crate) fn all(
        policies: &[PolicyResponse],
        assignments: Vec<Assignment>,
        list: PolicyList,
    ) -> Vec<Self> {
        let configured_admin = Self {
            name: ADMIN_POLICY.to_owned(),
            preset: Some(Preset::Admin.name()),
            identities: assignments
                .iter()
                .filter(|entry| entry.description.admin && entry.description.policy.is_empty())
                .map(|entry| entry.identity.clone())
                .collect(),
            ..Self::default()
        };

        let mut key_routes = routes::KEY_ROUTES.to_vec();
        key_routes.extend([routes::KEY_LIST, routes::KEY_DELETED]);

        let with_rights = |listed: applications::Application| {
            let mut application = Self {
                name: listed.name,
                preset: listed.preset,
                identities: listed.identities,
                login_roles: listed.login_roles,
                ..Self::default()
            };
            let index = policies.binary_search_by_key(&&application.name, |policy| &policy.name);
            if let (Ok(index), false) = (index, application.is_admin()) {
                application.add_rights(&policies[index], &key_routes);
            }
            application
        };
        applications::combine(policies, assignments, list)
            .into_iter()
            .map(with_rights)
            .chain([configured_admin])
            .collect()
    }

    fn add_rights(&mut self, policy: &PolicyResponse, key_routes: &[&'static str]) {
        let rules = rules_of(policy);
        self.keys = Right::all_of(&rules, key_routes);
        self.kv = Right::all_of(&rules, &SecretRight::ALL.map(SecretRight::path));
        self.changes_policies = changes_policies(&rules);
        self.default_key = default_keys::of_policy(policy);
        self.creates_default_key = self
            .default_key
            .as_ref()
            .is_some_and(|key| rules.allows([routes::KEY_CREATE, key].concat()));
    }

    /// Adds the problems that the nodes report about the clients of this application.
    pub(crate) fn count_problems(&mut self, observations: &Observations<'_>) {
        let problems = observations.nodes.values().flat_map(|node| &node.clients);
        for problem in problems {
            if problem.is_resolved || !self.has_client(&problem.client) {
                continue;
            }

            let count = match problem.kind {
                ClientProblemKind::Denied => &mut self.denials,
                // The server has accepted these requests.
                ClientProblemKind::ExpiredCertificate => continue,
                _ => &mut self.failures,
            };
            *count = count.saturating_add(problem.count);
        }
    }

    pub(crate) fn has_client(&self, identity: &str) -> bool {
        let is_of_role = |role: &String| Pattern::from(role.as_str()).matches(identity);
        self.identities.iter().any(|own| own == identity) || self.login_roles.iter().any(is_of_role)
    }

    /// Finds the [`Self::missing_keys`]. A prefix without a key counts only if the application has
    /// no other key, because it may be meant for future keys.
    pub(crate) fn look_up_keys(&mut self, keys: &Keys) {
        let is_missing = |right: &Right| matching(&keys.names, &right.pattern).is_empty();
        let has_no_key = self.used_keys().all(is_missing);

        self.missing_keys = self
            .used_keys()
            .filter(|right| is_missing(right) && !right.operations.contains("create"))
            .filter(|right| has_no_key || !right.pattern.ends_with('*'))
            .map(|right| right.pattern.clone())
            .collect();
    }

    /// Iterates over the rights that allow more than a look at the keys.
    pub(crate) fn used_keys(&self) -> impl Iterator<Item = &Right> {
        self.keys.iter().filter(|right| right.uses_or_changes())
    }

    /// Returns the patterns of the keys and KV secrets that the application may use or change.
    pub fn patterns(&self) -> Vec<&str> {
        if self.is_admin() {
            return vec!["*"];
        }
        self.used_keys()
            .chain(&self.kv)
            .map(|right| &*right.pattern)
            .collect()
    }

    /// Returns whether this is the configured admin or a named one.
    pub fn is_admin(&self) -> bool {
        self.preset == Some(Preset::Admin.name())
    }

    pub(crate) fn is_object_store(&self) -> bool {
        let has_preset = self.preset == Some(Preset::ObjectStore.name());
        (has_preset || self.default_key.is_some()) && !self.lacks_client
    }

    /// Returns whether an operator should look at the application.
    pub fn needs_attention(&self) -> bool {
        self.denials > 0 || self.failures > 0 || !self.missing_keys.is_empty()
    }

    /// Describes what needs attention in a few words, or returns an empty text.
    pub fn troubles(&self) -> String {
        let troubles = [
            (self.denials > 0).then(|| format!("{} denied", self.denials)),
            (self.failures > 0).then(|| format!("{} failed", self.failures)),
            (!self.missing_keys.is_empty()).then(|| "key missing".to_owned()),
            self.lacks_client.then(|| "no identity".to_owned()),
        ];
        troubles
            .into_iter()
            .flatten()
            .collect::<Vec<_>>()
            .join(", ")
    }
}

/// Returns the names of the object stores' default keys.
pub(crate) fn default_keys_of(applications: &[Application]) -> BTreeSet<&str> {
    applications
        .iter()
        .filter_map(|application| application.default_key.as_deref())
        .collect()
}
