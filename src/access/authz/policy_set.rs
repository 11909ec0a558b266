//! All policies in effect and their assignments to identities, from the configuration and from the
//! cluster. The configuration takes precedence. A set is immutable: each change creates a new set
//! that shares the unchanged parts.
//!
//! The cluster's entries are called *replicated*.
//!
//! A client that has logged in has the identity `login:MOUNT:ROLE:SUBJECT`. It gets the policy that
//! the configuration names for that login role (`keswick_login::Role`).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, LazyLock};

use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::name::is_valid_name;
use keswick_base::text::misplaced_secret::shorten_secret;
use keswick_wire::audit_search::admin_of_policy;

use super::replicated::{Assignment, ReplicatedPolicies};
use super::revoked::RevokedIdentities;
use crate::authz::policy::Policy;

/// Why the configured policies are invalid. The messages match those of MinIO KES.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PolicySetError {
    /// A policy name is invalid.
    #[error("kes: policy name '{0}' is empty, too long or contains invalid characters")]
    InvalidPolicyName(String),
    /// Two policies have the same name.
    #[error("kes: policy '{0}' is defined multiple times")]
    DuplicatePolicy(String),
    /// A policy lists an invalid identity.
    #[error(
        "kes: identity '{}' is empty, too long or contains invalid characters",
        shorten_secret(.0.as_str())
    )]
    InvalidIdentity(Identity),
    /// An identity is listed in two policies, or twice in one policy.
    #[error("kes: cannot assign policy '{policy}' to '{identity}': identity already has a policy")]
    AlreadyAssigned {
        /// Name of the policy that lists the identity a second time.
        policy: String,
        /// The duplicate identity.
        identity: Identity,
    },
}

/// Where a policy or an assignment comes from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origin {
    /// Whether the entry is stored in the cluster and can change at run time. Otherwise it comes
    /// from the configuration file.
    pub is_replicated: bool,
    /// Creation time, as the API reports it.
    pub created_at: Timestamp,
    /// Identity of the creator, as the API reports it.
    pub created_by: Identity,
}

/// A policy and its origin.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PolicyDefinition {
    /// The rules of the policy.
    pub policy: Arc<Policy>,
    /// Where the policy comes from.
    pub origin: Origin,
}

/// The policy that is assigned to an identity.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AssignedPolicy<'a> {
    /// Name of the policy.
    pub name: &'a Arc<str>,
    /// The rules of the policy.
    pub policy: &'a Policy,
    /// Where the assignment comes from.
    pub origin: &'a Origin,
}

/// The admin, the policies and their assignments. Cheap to clone.
///
/// The *configured admin* is the identity in the setting `admin.identity`, which may do everything.
#[derive(Clone, Debug)]
pub struct PolicySet {
    configured: Arc<ConfiguredPolicies>,
    replicated: ReplicatedPolicies,
    pub(super) revoked: RevokedIdentities,
}

/// The admin, policies and assignments from the configuration.
#[derive(Clone, Debug)]
struct ConfiguredPolicies {
    /// Identity of the admin, or `None` if the admin is disabled.
    admin: Option<Identity>,
    /// Origin of all configured policies and assignments.
    origin: Origin,
    policies: BTreeMap<Arc<str>, PolicyDefinition>,
    assigned: HashMap<Identity, ConfiguredPolicy>,
    /// Name of the policy of each login role, by mount and role.
    login_roles: BTreeMap<String, BTreeMap<String, Arc<str>>>,
}

/// The policy that the configuration assigns to an identity.
#[derive(Clone, Debug)]
struct ConfiguredPolicy {
    name: Arc<str>,
    policy: Arc<Policy>,
}

impl ConfiguredPolicies {
    /// Adds a policy, and assigns it to `identities`.
    fn define(
        &mut self,
        name: String,
        policy: Policy,
        identities: Vec<Identity>,
    ) -> Result<(), PolicySetError> {
        if !is_valid_name(&name) {
            return Err(PolicySetError::InvalidPolicyName(name));
        }

        let configured = ConfiguredPolicy {
            name: Arc::from(name.as_str()),
            policy: Arc::new(policy),
        };
        let definition = PolicyDefinition {
            policy: Arc::clone(&configured.policy),
            origin: self.origin.clone(),
        };

        let previous = self
            .policies
            .insert(Arc::clone(&configured.name), definition);
        if previous.is_some() {
            return Err(PolicySetError::DuplicatePolicy(name));
        }

        for identity in identities {
            self.assign(identity, &configured)?;
        }
        Ok(())
    }

    fn assign(
        &mut self,
        identity: Identity,
        policy: &ConfiguredPolicy,
    ) -> Result<(), PolicySetError> {
        if !is_valid_name(identity.as_str()) {
            return Err(PolicySetError::InvalidIdentity(identity));
        }

        match self.assigned.insert(identity.clone(), policy.clone()) {
            None => Ok(()),
            Some(_) => Err(PolicySetError::AlreadyAssigned {
                policy: policy.name.as_ref().to_owned(),
                identity,
            }),
        }
    }
}

impl PolicySet {
    /// Builds the set for a configuration. Each policy is a tuple of name, allow rules, deny rules
    /// and identities.
    ///
    /// The API reports `created_at` as the creation time of these policies and identities.
    ///
    /// # Errors
    ///
    /// [`PolicySetError`] for the first invalid or duplicate policy name or identity.
    pub fn new(
        admin: Identity,
        created_at: Timestamp,
        policies: impl Iterator<Item = (String, Vec<String>, Vec<String>, Vec<Identity>)>,
    ) -> Result<Self, PolicySetError> {
        let origin = Origin {
            is_replicated: false,
            created_at,
            created_by: admin.clone(),
        };
        let mut configured = ConfiguredPolicies {
            admin: Some(admin),
            origin,
            policies: BTreeMap::new(),
            assigned: HashMap::new(),
            login_roles: BTreeMap::new(),
        };

        for (name, allow, deny, identities) in policies {
            configured.define(name, Policy::new(allow, deny), identities)?;
        }

        Ok(Self {
            configured: Arc::new(configured),
            replicated: ReplicatedPolicies::default(),
            revoked: RevokedIdentities::default(),
        })
    }

    /// Returns this set with the admin disabled, so that no identity is the admin.
    pub fn without_admin(mut self) -> Self {
        Arc::make_mut(&mut self.configured).admin = None;
        self
    }

    /// Returns this set with login roles, each given by its mount, its name and the name of its
    /// policy.
    pub fn with_login_roles<'a>(
        mut self,
        roles: impl Iterator<Item = (&'a str, &'a str, &'a str)>,
    ) -> Self {
        let mounts = &mut Arc::make_mut(&mut self.configured).login_roles;
        for (mount, role, policy) in roles {
            mounts
                .entry(mount.to_owned())
                .or_default()
                .insert(role.to_owned(), policy.into());
        }
        self
    }

    /// Returns the mount, the name and the policy of each login role.
    pub fn login_roles(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        self.configured
            .login_roles
            .iter()
            .flat_map(|(mount, roles)| {
                roles
                    .iter()
                    .map(move |(role, policy)| (&**mount, &**role, &**policy))
            })
    }

    /// Returns whether the policy of an identity allows `path`. Admins don't count.
    pub fn is_allowed_to_any_client(&self, path: &str) -> bool {
        let mut configured = self.configured.assigned.values();
        let mut replicated = (self.replicated.assignments())
            .filter_map(|(_, assigned)| self.replicated_policy(&assigned.policy));
        configured.any(|assigned| assigned.policy.allows(path))
            || replicated.any(|definition| definition.policy.allows(path))
    }

    /// Describes each policy that a login role names, but that this set lacks.
    pub fn missing_login_policies(&self) -> impl Iterator<Item = String> {
        self.login_roles()
            .filter(|(.., policy)| self.policy(policy).is_none())
            .map(|(mount, role, policy)| {
                format!("the policy '{policy}' of 'transit.login.{mount}.roles.{role}'")
            })
    }

    /// Returns a copy of this set with the cluster policies replaced by `replicated`.
    pub fn with_replicated(&self, replicated: ReplicatedPolicies) -> Self {
        Self {
            configured: Arc::clone(&self.configured),
            replicated,
            revoked: self.revoked.clone(),
        }
    }

    /// Returns the cluster's policies, including those that the configuration overrides.
    pub fn replicated(&self) -> &ReplicatedPolicies {
        &self.replicated
    }

    /// Returns whether `identity` is the configured admin, who may do everything. The unknown
    /// identity, which stands for a client without one, is never the admin.
    pub fn is_admin(&self, identity: &Identity) -> bool {
        !identity.is_unknown() && self.configured.admin.as_ref() == Some(identity)
    }

    /// Returns whether `identity` is the configured admin or a named admin.
    pub fn is_any_admin(&self, identity: &Identity) -> bool {
        let is_named = |assigned: AssignedPolicy<'_>| admin_of_policy(assigned.name).is_some();
        self.is_admin(identity) || self.assigned_policy(identity).is_some_and(is_named)
    }

    /// Iterates over the name and the identity of each named admin, in arbitrary order. The name is
    /// stored within the policy name, which has the form `(admin:NAME)`.
    pub fn named_admins(&self) -> impl Iterator<Item = (&str, &Identity)> {
        self.replicated
            .admins
            .iter()
            .filter_map(|(identity, admin)| Some((admin_of_policy(&admin.policy)?, identity)))
    }

    /// Returns the rights of `identity` as a named admin, or `None` if it is not one.
    ///
    /// The rights are expressed as a cluster policy that allows everything. A node whose copy of
    /// the cluster's policies is outdated therefore rechecks them like any other cluster policy.
    fn policy_of_named_admin(&self, identity: &Identity) -> Option<AssignedPolicy<'_>> {
        static UNRESTRICTED: LazyLock<Policy> = LazyLock::new(Policy::unrestricted);

        let admin = self.replicated.admins.get(identity)?;
        Some(AssignedPolicy {
            name: &admin.policy,
            policy: &UNRESTRICTED,
            origin: &admin.origin,
        })
    }

    /// Returns the policy of `identity`, or `None` if it has none. Hot path.
    pub fn assigned_policy(&self, identity: &Identity) -> Option<AssignedPolicy<'_>> {
        if let Some((mount, role)) = identity.login_role() {
            let name = self.configured.login_roles.get(mount)?.get(role)?;
            // Return the origin of the policy, although the role is configured: if the cluster
            // stores the policy, the client's rights can change at run time.
            let PolicyDefinition { policy, origin } = self.policy(name)?;
            return Some(AssignedPolicy {
                name,
                policy,
                origin,
            });
        }

        if let Some(configured) = self.configured.assigned.get(identity) {
            return Some(AssignedPolicy {
                name: &configured.name,
                policy: &configured.policy,
                origin: &self.configured.origin,
            });
        }

        // The configured admin needs no policy, and the cluster's entries for it are ignored.
        if self.is_admin(identity) {
            return None;
        }
        // An assigned policy takes precedence over an entry as a named admin.
        let Some(assignment) = self.replicated.assignment(identity) else {
            return self.policy_of_named_admin(identity);
        };

        // Look the policy up by name, so that the identity always gets its current rules.
        let definition = self.replicated_policy(&assignment.policy)?;
        Some(AssignedPolicy {
            name: &assignment.policy,
            policy: &definition.policy,
            origin: &assignment.origin,
        })
    }

    /// Returns the policy called `name`. A configured policy takes precedence over the cluster's.
    pub fn policy(&self, name: &str) -> Option<&PolicyDefinition> {
        self.configured
            .policies
            .get(name)
            .or_else(|| self.replicated.policy(name))
    }

    /// Returns the cluster policy named `name`, or `None` if it is missing or overridden by the
    /// configuration. Identities assigned to an overridden policy get no policy at all; they don't
    /// inherit the configured one.
    fn replicated_policy(&self, name: &str) -> Option<&PolicyDefinition> {
        if self.overrides_policy(name) {
            None
        } else {
            self.replicated.policy(name)
        }
    }

    /// Returns whether the configuration defines a policy called `name`.
    pub(super) fn overrides_policy(&self, name: &str) -> bool {
        self.configured.policies.contains_key(name)
    }

    /// Returns whether the configuration overrides the policy assignment that the cluster stores
    /// for `identity`.
    pub(super) fn overrides_assignment(&self, identity: &Identity, assigned: &Assignment) -> bool {
        self.is_admin(identity)
            || self.configured.assigned.contains_key(identity)
            || self.overrides_policy(&assigned.policy)
    }

    /// Returns the creation time that the API reports for the admin and all other configured
    /// entries.
    pub fn created_at(&self) -> Timestamp {
        self.configured.origin.created_at
    }

    /// Iterates over the configured policies with their names.
    pub fn configured_policies(&self) -> impl Iterator<Item = (&str, &Policy)> {
        self.configured
            .policies
            .iter()
            .map(|(name, definition)| (&**name, &*definition.policy))
    }

    /// Returns the policy names that start with `prefix`, sorted bytewise.
    pub fn policy_names<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        let configured = self.configured.policies.keys();
        let replicated = self.replicated.policies().map(|(name, _)| name);
        let names: BTreeSet<&str> = configured
            .chain(replicated)
            .map(|name| &**name)
            .filter(|name| name.starts_with(prefix))
            .collect();
        names.into_iter()
    }

    /// Returns the identities that start with `prefix`, sorted bytewise. Includes all admins.
    pub fn identities<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Identity> {
        let configured = self.configured.assigned.keys();
        let replicated = self
            .replicated
            .assignments()
            .filter(|(_, assigned)| self.replicated_policy(&assigned.policy).is_some())
            .map(|(identity, _)| identity);
        let admin = self.configured.admin.iter();

        let identities: BTreeSet<&Identity> = admin
            .chain(self.replicated.admins.keys())
            .chain(configured)
            .chain(replicated)
            .filter(|identity| identity.as_str().starts_with(prefix))
            .collect();
        identities.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Source = (String, Vec<String>, Vec<String>, Vec<Identity>);

    fn source(name: &str, allow: &[&str], identities: &[&str]) -> Source {
        (
            name.to_owned(),
            allow.iter().map(|&pattern| pattern.to_owned()).collect(),
            Vec::new(),
            identities.iter().map(|&id| Identity::from(id)).collect(),
        )
    }

    fn build(sources: Vec<Source>) -> Result<PolicySet, PolicySetError> {
        PolicySet::new("root".into(), Timestamp::ZERO, sources.into_iter())
    }

    #[test]
    fn identities_find_their_policies() {
        let set = build(vec![
            source("ops", &["/v1/metrics"], &["zoe", "bob"]),
            source("app", &["/v1/key/*"], &["amy"]),
        ])
        .expect("valid policies");
        let bob = set
            .assigned_policy(&"bob".into())
            .expect("bob has a policy");
        assert_eq!(bob.name.as_ref(), "ops");
        assert!(bob.policy.allows("/v1/metrics"));
        assert!(set.assigned_policy(&"root".into()).is_none());
        assert!(set.policy("app").is_some());
        assert!(set.is_admin(&"root".into()));
        assert!(!set.is_admin(&"bob".into()));
        assert_eq!(set.policy_names("").collect::<Vec<_>>(), ["app", "ops"]);
        assert_eq!(set.policy_names("o").collect::<Vec<_>>(), ["ops"]);
        let identities: Vec<_> = set.identities("").map(Identity::as_str).collect();
        assert_eq!(identities, ["amy", "bob", "root", "zoe"]);
        assert_eq!(set.identities("z").count(), 1);
    }

    #[test]
    fn the_unknown_identity_is_never_the_admin() {
        let set = PolicySet::new("".into(), Timestamp::ZERO, std::iter::empty()).expect("a set");
        assert!(!set.is_admin(&Identity::unknown()));
    }

    #[test]
    fn no_identity_is_the_admin_if_the_admin_is_disabled() {
        let set = PolicySet::new("disabled".into(), Timestamp::ZERO, std::iter::empty())
            .expect("a set")
            .without_admin();
        assert!(!set.is_admin(&"disabled".into()) && !set.is_admin(&Identity::unknown()));
        assert_eq!(set.identities("").count(), 0);
        assert!(
            !set.with_replicated(ReplicatedPolicies::default())
                .is_admin(&"disabled".into())
        );
    }

    #[test]
    fn errors_match_minio_kes() {
        let table = [
            (
                vec![source("bad name", &[], &[])],
                "kes: policy name 'bad name' is empty, too long or contains invalid characters",
            ),
            (
                vec![source("p1", &[], &["*"])],
                "kes: identity '*' is empty, too long or contains invalid characters",
            ),
            (
                vec![source("p1", &[], &[""])],
                "kes: identity '' is empty, too long or contains invalid characters",
            ),
            (
                vec![source("p1", &[], &["x"]), source("p2", &[], &["x"])],
                "kes: cannot assign policy 'p2' to 'x': identity already has a policy",
            ),
            (
                vec![source("p1", &[], &["x", "x"])],
                "kes: cannot assign policy 'p1' to 'x': identity already has a policy",
            ),
            (
                vec![source("p1", &[], &[]), source("p1", &[], &[])],
                "kes: policy 'p1' is defined multiple times",
            ),
        ];

        for (sources, expected) in table {
            assert_eq!(build(sources).expect_err(expected).to_string(), expected);
        }
    }
}
