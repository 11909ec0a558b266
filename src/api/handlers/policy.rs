//! Handlers of `/v1/policy/`.

use std::collections::BTreeMap;
use std::sync::Arc;

use keswick_access::audit::Detail;
use keswick_access::authz::pattern::Pattern;
use keswick_access::authz::policy::Policy;
use keswick_access::authz::policy_set::{Origin, PolicySet};
use keswick_base::identity::Identity;
use keswick_base::name::{ListPattern, has_dots, is_valid_name};
use keswick_base::text::printable::is_deceptive;
use keswick_cluster::{AssignedIdentities, PolicyAdmin};
use keswick_keys::{offload_if_large, on_blocking_pool};
use keswick_wire::go_json::to_go_json;
use keswick_wire::policy::{Patterns, PolicyDescription, PolicyList, PolicyResponse};
use keswick_wire::policy_request::{ONLY_UNUSED, parse_assign_request, parse_policy_request};

use crate::context::Api;
use crate::implied::implied_permissions;
use crate::ineffective_rules::ineffective_rules;
use crate::message::error::ApiError;
use crate::message::incoming::Body;
use crate::message::reply::Reply;
use crate::request::audited::{run_audited, run_audited_with};
use crate::request::routed_request::RoutedRequest;

pub(crate) async fn describe(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let name = policy_name(request)?;
    let policies = policies_for_lookup(api, |policies| source(policies, name)).await?;
    let definition = policies.policy(name).ok_or(ApiError::PolicyNotFound)?;

    Ok(Reply::json(to_go_json(&PolicyDescription {
        name: name.to_owned(),
        created_at: definition.origin.created_at.to_rfc3339_local(),
        created_by: definition.origin.created_by.to_string(),
    })))
}

pub(crate) async fn read(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let name = policy_name(request)?;
    let policies = policies_for_lookup(api, |policies| source(policies, name)).await?;
    let definition = policies.policy(name).ok_or(ApiError::PolicyNotFound)?;

    Ok(Reply::json(to_go_json(&PolicyResponse {
        name: name.to_owned(),
        allow: rules(definition.policy.allow()),
        deny: rules(definition.policy.deny()),
        kv_rules_inactive: definition.policy.has_inactive_secret_rules(),
        created_at: definition.origin.created_at.to_rfc3339_local(),
        created_by: definition.origin.created_by.to_string(),
    })))
}

pub(crate) async fn list(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let prefix = pattern(request)?.prefix.to_owned();

    // A listing must be complete, so always catch up with the leader first.
    let policies = policies_for_lookup(api, |_| None).await?;
    Ok(on_blocking_pool(move || listing(&policies, &prefix)).await?)
}

/// Lists the policies and named admins whose names start with `prefix`.
fn listing(policies: &PolicySet, prefix: &str) -> Reply {
    let names = policies.policy_names(prefix).map(str::to_owned).collect();

    let mut login_roles = BTreeMap::<_, Vec<_>>::new();
    for (mount, role, policy) in policies
        .login_roles()
        .filter(|(.., policy)| policy.starts_with(prefix))
    {
        login_roles
            .entry(policy.to_owned())
            .or_default()
            .push(Identity::of_login(mount, role, "*").to_string());
    }

    let admins = policies
        .named_admins()
        .filter(|(name, _)| name.starts_with(prefix))
        .map(|(name, identity)| (name.to_owned(), identity.to_string()));
    Reply::json(to_go_json(&PolicyList {
        admins: admins.collect(),
        login_roles,
        names,
        continue_at: String::new(),
    }))
}

pub(crate) async fn write(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let name = policy_name(request)?.to_owned();
    let body = body.complete()?;
    let rules = offload_if_large(body.len(), move || parse_policy_request(&body))
        .await?
        .map_err(|_| ApiError::InvalidBody)?;

    let mut patterns = rules.allow.0.iter().chain(&rules.deny.0);
    if let Some(pattern) = patterns.find(|pattern| pattern.contains(is_deceptive)) {
        return Err(ApiError::DeceptivePattern(pattern.clone()));
    }

    let policies = policy_admin(api)?.clone();
    let caller = request.common.identity().clone();
    let message = format!("policy '{name}' written");

    let allow: Vec<String> = rules.allow.0.into_iter().collect();
    let deny: Vec<String> = rules.deny.0.into_iter().collect();
    for (name, patterns) in [("allow", &allow), ("deny", &deny)] {
        request
            .common
            .add_detail(name, Detail::List(patterns.clone()));
    }

    let write = async move {
        let policy = Policy::new(allow.clone(), deny.clone());
        policies.write(&name, allow, deny, &caller).await?;

        for grant in implied_permissions(&policy) {
            tracing::warn!("policy '{name}': {grant}");
        }
        for rule in ineffective_rules(&policy) {
            tracing::warn!("policy '{name}': {rule}");
        }
        Ok(())
    };

    run_audited(api, request, message, write).await
}

pub(crate) async fn assign(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let name = policy_name(request)?.to_owned();
    let parsed = parse_assign_request(&body.complete()?).map_err(|_| ApiError::InvalidBody)?;
    // Let an empty identity through, because it gets a more specific error later.
    if !parsed.identity.is_empty() && !is_valid_name(&parsed.identity) {
        return Err(ApiError::InvalidIdentity(parsed.identity));
    }

    let identity = Identity::from_user_input(&parsed.identity);
    let policies = policy_admin(api)?.clone();
    let caller = request.common.identity().clone();
    let message = format!("policy '{name}' assigned to identity '{identity}'");
    request
        .common
        .add_detail("assignee", Detail::text(identity.as_str()));

    let assign = async move { Ok(policies.assign(&name, &identity, &caller).await?) };
    run_audited(api, request, message, assign).await
}

pub(crate) async fn delete(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let name = policy_name(request)?.to_owned();
    let policies = policy_admin(api)?.clone();
    let only_unused = request.head.has_flag(ONLY_UNUSED);

    let summary = format!("policy '{name}' deleted");
    let message = |assignees: &AssignedIdentities| summary + &assignees.effect_of_deletion();
    let delete = async move { Ok(policies.delete(&name, only_unused).await?) };
    run_audited_with(api, request, message, delete).await?;
    Ok(Reply::empty())
}

/// Where a policy or an assignment is defined.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Configuration,
    Cluster,
}

impl From<&Origin> for Source {
    fn from(origin: &Origin) -> Self {
        if origin.is_replicated {
            Self::Cluster
        } else {
            Self::Configuration
        }
    }
}

/// Returns an up-to-date policy set for looking up one policy or identity with `find`.
///
/// Entries from the configuration file are always current. For all others, this first catches up
/// with the leader. If that fails, it falls back to the local copy, provided that the copy has the
/// entry and is not stale.
pub(crate) async fn policies_for_lookup(
    api: &Api,
    find: impl Fn(&PolicySet) -> Option<Source>,
) -> Result<Arc<PolicySet>, ApiError> {
    let local_policies = api.authorizer.policies();
    let found = find(&local_policies);
    if found == Some(Source::Configuration) {
        return Ok(local_policies);
    }
    let Some(cluster) = &api.policies else {
        return Ok(local_policies);
    };

    match cluster.catch_up().await {
        Err(_) if found.is_some() && !cluster.is_stale() => Ok(local_policies),
        Err(error) => Err(error.into()),
        Ok(()) => Ok(api.authorizer.policies()),
    }
}

fn source(policies: &PolicySet, name: &str) -> Option<Source> {
    let definition = policies.policy(name)?;
    Some((&definition.origin).into())
}

/// Returns the handle for changing policies. On a standalone server, the dispatcher has already
/// rejected the request.
pub(crate) fn policy_admin(api: &Api) -> Result<&PolicyAdmin, ApiError> {
    api.policies.as_ref().ok_or(ApiError::NotAvailable)
}

/// Converts patterns to their wire format, a JSON object with the patterns as sorted keys.
pub(crate) fn rules(patterns: &[Pattern]) -> Patterns {
    patterns.iter().map(Pattern::as_str).collect()
}

/// Parses the pattern of a list request.
pub(crate) fn pattern<'a>(request: &'a RoutedRequest<'_>) -> Result<ListPattern<'a>, ApiError> {
    // Only key listings support continuation tokens and dots.
    ListPattern::parse(request.resource())
        .filter(|pattern| !pattern.is_token() && !has_dots(pattern.prefix))
        .ok_or_else(|| ApiError::InvalidPattern(request.resource().to_owned()))
}

pub(crate) fn policy_name<'a>(request: &'a RoutedRequest<'_>) -> Result<&'a str, ApiError> {
    let name = request.resource();
    if is_valid_name(name) {
        Ok(name)
    } else {
        Err(ApiError::InvalidPolicyName(name.to_owned()))
    }
}
