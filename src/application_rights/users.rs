//! Finds out who can use one key or secret, and for what.
//!
//! All requests go to one node, because the admin, login roles and some policies come from its
//! configuration. What the user may not read becomes a skipped check, which the report notes.
//!
//! The target is the key or the KV secret that the user asks about. A key is *reserved* if the
//! credentials of AWS KMS clients are derived from it. Only the configured admin may use such a
//! key, whatever the policies allow.

use std::collections::BTreeSet;

use keswick_access::authz::policy::Policy;
use keswick_base::name::is_valid_key_name;
use keswick_base::secret_path::SecretPath;
use keswick_base::text::quoting::quote;
use keswick_client::{Client, ClientError};
use keswick_crypto::signing_secret::CLIENTS_KEY_CREATOR;
use keswick_wire::audit_search::{ADMIN_POLICY, policy_of_admin};
use keswick_wire::aws_kms::DEFAULT_CLIENTS_KEY;
use keswick_wire::diagnosis::{NodeReport, Survey};
use keswick_wire::error::KEY_NOT_FOUND;
use keswick_wire::kv::SecretRight;
use keswick_wire::policy::PolicyList;
use keswick_wire::routes;
use serde::Serialize;

use super::assignments::{self, Assignment};
use crate::policies::{Policies, rules_of};
use crate::secrets;
use keswick_client::rights::Rights;
use keswick_client::unchecked::Unchecked;

/// Start of an alias of the AWS KMS API.
pub const ALIAS_PREFIX: &str = "alias/";

/// The settings that decide who can use a key or secret at a node.
const ACCESS_SETTINGS: [&str; 5] = [
    "admin.identity",
    "aws_kms.clients_key",
    "policy",
    "transit.kv_mount",
    "transit.login",
];

/// The key or secret that the user asks about.
#[derive(Clone, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Target {
    /// Name of a key, or `alias/NAME`.
    Key(String),
    /// `MOUNT/PATH` of a KV secret.
    Kv(String),
}

/// Whether a key is reserved for the configured admin.
#[derive(PartialEq)]
enum KeyKind {
    Reserved,
    /// The key is not known to be reserved, so the policies decide who can use it.
    Ordinary,
}

/// Who can use a [`Target`], in the form of the JSON output of `kes access ls --key`.
#[derive(Serialize)]
pub struct Report {
    /// The key or secret.
    #[serde(flatten)]
    pub target: Target,
    /// Name of the node whose configuration is shown, or else its address.
    pub node: String,
    /// The admins, followed by the policies.
    pub users: Vec<User>,
    /// Whether no right or response was missing.
    pub complete: bool,
    /// What the report lacks, and what else affects the access.
    pub notes: Vec<String>,
}

/// An admin or a policy that can use the target.
#[derive(Serialize)]
pub struct User {
    /// Name of the policy, `(admin)` or `(admin:NAME)`, as in the audit log.
    pub name: String,
    /// Whether the user is an admin.
    pub admin: bool,
    /// Allowed operations, such as `decrypt`.
    pub operations: Vec<&'static str>,
    /// Identities that have these rights.
    pub identities: Vec<String>,
    /// Login roles that have the policy.
    pub login_roles: Vec<String>,
}

/// Parses the value of `--key`.
pub fn parse_key(text: &str) -> Result<Target, &'static str> {
    is_valid_key_name(text.trim_prefix(ALIAS_PREFIX))
        .then(|| Target::Key(text.to_owned()))
        .ok_or("must be the name of one key, or alias/NAME with no further '/'")
}

/// Parses the value of `--kv`.
pub fn parse_secret(text: &str) -> Result<Target, &'static str> {
    let path = SecretPath::parse(text.trim_start_matches('/'));
    path.map(|path| Target::Kv(path.to_string()))
        .map_err(|_| "must be MOUNT/PATH of one secret")
}

impl Target {
    /// Returns the name and the path of each operation on this target.
    fn operations(&self) -> Vec<(&'static str, String)> {
        let (routes, name) = match self {
            Self::Key(name) => (routes::KEY_ROUTES.to_vec(), name),
            Self::Kv(path) => (SecretRight::ALL.map(SecretRight::path).to_vec(), path),
        };

        // The right to list applies to the folder of a secret, which ends at the last slash.
        let folder = name.trim_end_matches(|letter| letter != '/');
        routes
            .into_iter()
            .map(|route| {
                let is_listing = route == SecretRight::List.path();
                let path = [route, if is_listing { folder } else { name }].concat();
                // The route `/v1/key/decrypt/` has the operation `decrypt`.
                let operation = route.rsplit('/').nth(1).unwrap_or(route);
                (operation, path)
            })
            .collect()
    }
}

impl Report {
    /// Builds the report from what `server` reveals to the user. `list` has the server's policy
    /// names, login roles and named admins.
    pub async fn new(
        server: &Client,
        target: Target,
        mut list: PolicyList,
    ) -> Result<Self, ClientError> {
        let mut report = Self {
            target,
            // `server` has exactly one endpoint. `add_nodes` replaces it with the node's name.
            node: server.endpoints().concat(),
            users: Vec::new(),
            complete: true,
            notes: Vec::new(),
        };

        let policies = Policies::named(server, std::mem::take(&mut list.names)).await?;
        if let Some(gap) = &policies.gap {
            report.add_gap(gap, "all policies");
        }
        let rights = &policies.rights;

        let survey = survey(server, rights).await;
        let survey = report.value_or_note_gap(survey, "the settings of the nodes");
        let assignments = assignments(server, rights).await;
        let assignments =
            report.value_or_note_gap(assignments, "which identities have the policies");

        let node = survey.as_ref().map(|survey| &survey.server);
        let key_kind = match report.target.clone() {
            Target::Key(name) => Some(report.inspect_key(server, rights, node, &name).await),
            Target::Kv(_) => None,
        };
        let is_reserved = key_kind == Some(KeyKind::Reserved);
        if is_reserved {
            let note = "no rule grants this key, because it gives the secrets of AWS KMS clients";
            report.notes.push(note.to_owned());
        }

        report.add_admins(&list, is_reserved);
        if !is_reserved {
            report.add_policies(&policies, &list, node.is_some_and(|node| node.ignores_case));
        }
        report.add_identities(assignments.unwrap_or_default());

        if let Some(survey) = &survey {
            report.add_nodes(survey);
        }
        report.notes.push(
            "not shown are the clients of edge servers, which use the identity of their server, \
             and anybody who has a root key or can read an external keystore"
                .to_owned(),
        );
        Ok(report)
    }

    /// Returns the `result` of a check, or `None` after noting its error.
    fn value_or_note_gap<T>(&mut self, result: Result<T, Unchecked>, question: &str) -> Option<T> {
        result.map_err(|gap| self.add_gap(&gap, question)).ok()
    }

    fn add_gap(&mut self, gap: &Unchecked, question: &str) {
        self.complete = false;
        self.notes.push(gap.message(question));
    }

    /// Finds out whether the key `name` is reserved. Adds a note if the key is not enabled, is
    /// missing, or can't be described.
    async fn inspect_key(
        &mut self,
        server: &Client,
        rights: &Rights,
        node: Option<&NodeReport>,
        name: &str,
    ) -> KeyKind {
        const QUESTION: &str = "the key itself";

        if is_clients_key(node, name) {
            return KeyKind::Reserved;
        }
        if let Err(gap) = rights.require(routes::KEY_DESCRIBE, name) {
            self.add_gap(&gap, QUESTION);
            return KeyKind::Ordinary;
        }

        match server.describe_key_with_versions(name).await {
            Ok(key) => {
                if !key.state.is_enabled() {
                    self.notes.push(format!("the key is {}", key.state.name()));
                }
                // This special creator name marks a reserved key.
                if key.created_by == CLIENTS_KEY_CREATOR {
                    return KeyKind::Reserved;
                }
            }
            // The user's rules allow this request, so the server can only have denied it because
            // the key is reserved.
            Err(error) if error.status() == Some(403) => return KeyKind::Reserved,
            Err(error) if error.is_api(404, KEY_NOT_FOUND) => self.notes.push(format!(
                "there is no key {} now, and only a name with '{ALIAS_PREFIX}' is looked up among \
                 the aliases",
                quote(name)
            )),
            Err(error) => self.add_gap(&error.into(), QUESTION),
        }
        KeyKind::Ordinary
    }

    /// Adds the configured admin and, unless the key is reserved, the named admins.
    fn add_admins(&mut self, list: &PolicyList, is_reserved: bool) {
        let operations = self.target.operations();
        let mut names = vec![ADMIN_POLICY.to_owned()];
        if !is_reserved {
            names.extend(list.admins.keys().map(|name| policy_of_admin(name)));
        }

        self.users.extend(names.into_iter().map(|name| User {
            name,
            admin: true,
            operations: operations.iter().map(|(name, _)| *name).collect(),
            identities: Vec::new(),
            login_roles: Vec::new(),
        }));
    }

    /// Adds the policies that allow an operation on the target. Also notes the policies whose
    /// inactive KV rules would allow more, and those that can give access by changing policies.
    /// `ignores_case` says whether the keystore ignores the case of key names.
    fn add_policies(&mut self, policies: &Policies, list: &PolicyList, ignores_case: bool) {
        let all_operations = self.target.operations();
        let allowed_by = |rules: &Policy| {
            all_operations
                .iter()
                .filter(|(_, path)| {
                    if ignores_case {
                        rules.allows_any_spelling(path)
                    } else {
                        rules.allows(path)
                    }
                })
                .map(|(name, _)| *name)
                .collect::<Vec<_>>()
        };

        let mut inactive_policies = Vec::new();
        let mut granting_policies = Vec::new();
        for policy in &policies.found {
            let rules = rules_of(policy);
            let operations = allowed_by(&rules);
            if policy.kv_rules_inactive {
                let activated_rules = Policy::new(policy.allow.0.clone(), policy.deny.0.clone());
                if allowed_by(&activated_rules) != operations {
                    inactive_policies.push(&*policy.name);
                }
            }
            if changes_policies(&rules) {
                granting_policies.push(&*policy.name);
            }

            if !operations.is_empty() {
                self.users.push(User {
                    name: policy.name.clone(),
                    admin: false,
                    operations,
                    identities: Vec::new(),
                    login_roles: list
                        .login_roles
                        .get(&policy.name)
                        .cloned()
                        .unwrap_or_default(),
                });
            }
        }

        self.note_names(
            "these policies have KV rules for it that are inactive",
            &inactive_policies,
        );
        // Only admins can give access to secrets.
        if matches!(self.target, Target::Key(_)) {
            self.note_names(
                "in a cluster, these policies can also give access",
                &granting_policies,
            );
        }
    }

    /// Adds each identity to the admin or policy to which it is assigned, if that is in the report.
    fn add_identities(&mut self, assignments: Vec<Assignment>) {
        for Assignment {
            identity,
            description,
        } in assignments
        {
            let name = match &*description.policy {
                "" if description.admin => ADMIN_POLICY,
                policy => policy,
            };
            if let Some(user) = self.users.iter_mut().find(|user| user.name == name) {
                user.identities.push(identity);
            }
        }
    }

    /// Names the node, and notes where the result may be different.
    fn add_nodes(&mut self, survey: &Survey) {
        let node = &survey.server;
        // Only a cluster member has a name.
        if node.name.is_empty() {
            let note = "other servers with the same keys, such as a central one, have own policies";
            self.notes.push(note.to_owned());
        } else {
            self.node.clone_from(&node.name);
        }

        let mut differing_nodes = Vec::new();
        for member in &survey.members {
            match member
                .report
                .as_ref()
                .filter(|report| !report.settings.is_empty())
            {
                Some(report) => {
                    let differs =
                        |name: &&str| report.settings.get(*name) != node.settings.get(*name);
                    if ACCESS_SETTINGS.iter().any(differs) {
                        differing_nodes.push(&*member.name);
                    }
                }
                None => self.add_gap(
                    &Unchecked::Unfinished("it has not reported them".to_owned()),
                    &format!("the settings of {}", member.name),
                ),
            }
        }
        self.note_names(
            "the configuration of these nodes gives other access",
            &differing_nodes,
        );

        let reports = survey.members.iter().flat_map(|member| &member.report);
        let proxies = reports.chain([node]).flat_map(|one| &one.tls_proxies);
        let proxies = proxies.map(String::as_str).collect::<BTreeSet<_>>();
        self.note_names(
            "these TLS proxies can act as any client",
            &Vec::from_iter(proxies),
        );

        // Note it if the secret's path looks mistaken, given the KV mounts of the node.
        if let Target::Kv(path) = &self.target {
            let setting = node.settings.get("transit.kv_mount");
            let mounts = setting
                .iter()
                .flat_map(|mounts| mounts.split(','))
                .map(str::to_owned)
                .collect::<Vec<_>>();
            self.notes.extend(secrets::mistake(path, &mounts));
        }
    }

    fn note_names(&mut self, statement: &str, names: &[&str]) {
        if !names.is_empty() {
            self.notes
                .push(format!("{statement}: {}", names.join(", ")));
        }
    }
}

async fn survey(server: &Client, rights: &Rights) -> Result<Survey, Unchecked> {
    rights.require(routes::DIAGNOSE, "")?;
    Ok(server.survey_any().await?)
}

/// Describes all identities, unless the `rights` lack that.
pub async fn assignments(server: &Client, rights: &Rights) -> Result<Vec<Assignment>, Unchecked> {
    rights.require(routes::IDENTITY_LIST, "*")?;
    rights.require(routes::IDENTITY_DESCRIBE, "*")?;
    Ok(assignments::describe(server, &server.list_identities("*").await?).await?)
}

/// Returns whether `name` is the `aws_kms.clients_key` of `node`, or the default of that setting if
/// it is unknown.
pub fn is_clients_key(node: Option<&NodeReport>, name: &str) -> bool {
    let reported = node.map(|node| &node.clients_key);
    let key = reported
        .filter(|key| !key.is_empty())
        .map_or(DEFAULT_CLIENTS_KEY, String::as_str);
    key == name || (node.is_some_and(|node| node.ignores_case) && key.eq_ignore_ascii_case(name))
}

/// Returns whether `rules` allow writing or assigning at least one policy.
pub fn changes_policies(rules: &Policy) -> bool {
    [routes::POLICY_WRITE, routes::POLICY_ASSIGN]
        .into_iter()
        .any(|route| {
            let allows_every_policy = rules.allows([route, "*"].concat());
            allows_every_policy || has_effective_allow_rule(rules, route)
        })
}

/// Returns whether `rules` have an `allow` rule for `route` that no `deny` rule overrides. To find
/// that out, each such rule is tested as if it were the path of a request.
fn has_effective_allow_rule(rules: &Policy, route: &str) -> bool {
    rules
        .allow()
        .iter()
        .any(|rule| rule.as_str().starts_with(route) && rules.allows(rule.as_str()))
}
