//! Handlers of `/v1/identity/`, and of the route that adds an admin.
//!
//! There are two kinds of admin. The
//! [configured admin](keswick_access::authz::policy_set::PolicySet) has no policy. A
//! [named admin](keswick_state_machine::AdminRecord) is stored as the assignment of a special
//! policy.

use std::sync::Arc;

use keswick_access::audit::Detail;
use keswick_access::authz::policy_set::PolicySet;
use keswick_base::identity::Identity;
use keswick_base::name::is_valid_name;
use keswick_keys::on_blocking_pool;
use keswick_wire::go_json::to_go_json;
use keswick_wire::identity::{IdentityDescription, IdentityList, SelfDescription};
use keswick_wire::policy::Patterns;
use keswick_wire::policy_request::parse_assign_request;
use keswick_wire::routes::IDENTITY_DESCRIBE;

use crate::context::Api;
use crate::handlers::policy::{
    Source, pattern, policies_for_lookup, policy_admin, policy_name, rules,
};
use crate::message::error::ApiError;
use crate::message::incoming::{Body, parameter};
use crate::message::reply::Reply;
use crate::request::audited::run_audited;
use crate::request::routed_request::RoutedRequest;

pub(crate) async fn describe(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let as_typed = named_identity(request)?;
    let normalized = Identity::from_user_input(as_typed.as_str());

    // The lookup catches up with the leader, unless the identity is in the configuration file.
    let policies = policies_for_lookup(api, |policies| {
        source(policies, &as_typed).or_else(|| source(policies, &normalized))
    })
    .await?;

    // Prefer the identity as it was typed, because older versions stored it that way.
    let is_stored_as_typed = source(&policies, &as_typed).is_some();
    let identity = if is_stored_as_typed {
        as_typed
    } else {
        normalized
    };

    let is_configured_admin = policies.is_admin(&identity);
    if is_configured_admin {
        let created_at = policies.created_at().to_rfc3339_local();
        let description = IdentityDescription {
            admin: true,
            policy: String::new(),
            created_at,
            created_by: String::new(),
        };
        return Ok(Reply::json(to_go_json(&description)));
    }

    let assigned = policies
        .assigned_policy(&identity)
        .ok_or(ApiError::IdentityNotFound)?;
    Ok(Reply::json(to_go_json(&IdentityDescription {
        admin: policies.is_any_admin(&identity),
        policy: assigned.name.to_string(),
        created_at: assigned.origin.created_at.to_rfc3339_local(),
        created_by: assigned.origin.created_by.to_string(),
    })))
}

pub(crate) async fn add_admin(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let name = policy_name(request)?.to_owned();
    let parsed = parse_assign_request(&body.complete()?).map_err(|_| ApiError::InvalidBody)?;
    let identity = Identity::from_user_input(&parsed.identity);
    if !identity.is_key_hash() {
        return Err(ApiError::InvalidIdentity(parsed.identity));
    }

    let policies = policy_admin(api)?.clone();
    let caller = request.common.identity().clone();
    let message = format!("identity '{identity}' added as admin '{name}'");
    request
        .common
        .add_detail("assignee", Detail::text(identity.as_str()));

    let add = async move { Ok(policies.add_admin(&name, &identity, &caller).await?) };
    run_audited(api, request, message, add).await
}

pub(crate) async fn delete(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let identity = named_identity(request)?;
    let policies = policy_admin(api)?.clone();
    let message = format!("identity '{identity}' deleted");
    let caller = request.common.identity().clone();
    let delete = async move { Ok(policies.delete_identity(&identity, &caller).await?) };
    run_audited(api, request, message, delete).await
}

/// Lists the identities. With `?policy=NAME`, omits those that have another policy, as far as the
/// caller could find that out by describing them.
pub(crate) async fn list(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let prefix = pattern(request)?.prefix.to_owned();
    let policies = latest_policies(api).await?;

    let wanted_policy = parameter(request.head.query, "policy").map(str::to_owned);
    let caller = request.common.identity().clone();

    let write = move || {
        let rules = policies
            .assigned_policy(&caller)
            .map(|assigned| assigned.policy);
        let may_describe = |identity: &Identity| {
            let path = format!("{IDENTITY_DESCRIBE}{identity}");
            policies.is_admin(&caller) || rules.is_some_and(|rules| rules.allows(path))
        };
        let is_listed = |identity: &&Identity| {
            let policy_of = || {
                policies
                    .assigned_policy(identity)
                    .map(|assigned| &**assigned.name)
            };
            let has_policy = |wanted| policy_of() == Some(wanted);
            wanted_policy.as_deref().is_none_or(has_policy) || !may_describe(identity)
        };

        let identities = policies
            .identities(&prefix)
            .filter(is_listed)
            .map(Identity::to_string);
        Reply::json(to_go_json(&IdentityList {
            identities: identities.collect(),
            continue_at: String::new(),
        }))
    };
    Ok(on_blocking_pool(write).await?)
}

pub(crate) async fn describe_self(
    api: &Api,
    request: &RoutedRequest<'_>,
) -> Result<Reply, ApiError> {
    let caller = request.common.identity();
    let policies = policies_for_lookup(api, |policies| source(policies, caller)).await?;
    let identity = caller.to_string();

    let is_configured_admin = policies.is_admin(caller);
    if is_configured_admin {
        let created_at = policies.created_at().to_rfc3339_local();
        let description = SelfDescription {
            identity,
            admin: true,
            created_at,
            created_by: String::new(),
            policy: String::new(),
            allow: Patterns::default(),
            deny: Patterns::default(),
        };
        return Ok(Reply::json(to_go_json(&description)));
    }

    let assigned = policies
        .assigned_policy(caller)
        .ok_or(ApiError::IdentityNotFound)?;
    Ok(Reply::json(to_go_json(&SelfDescription {
        identity,
        created_at: assigned.origin.created_at.to_rfc3339_local(),
        created_by: assigned.origin.created_by.to_string(),
        policy: assigned.name.to_string(),
        allow: rules(assigned.policy.allow()),
        deny: rules(assigned.policy.deny()),
        admin: policies.is_any_admin(caller),
    })))
}

/// Returns the policies after catching up with the leader, so that a listing is complete.
async fn latest_policies(api: &Api) -> Result<Arc<PolicySet>, ApiError> {
    // Report "not found", which makes the lookup catch up with the leader or fail.
    policies_for_lookup(api, |_| None).await
}

/// Returns whether the rights of `identity` come from the configuration file or from the cluster,
/// or `None` if it has no rights.
fn source(policies: &PolicySet, identity: &Identity) -> Option<Source> {
    if policies.is_admin(identity) {
        return Some(Source::Configuration);
    }
    let assigned = policies.assigned_policy(identity)?;
    Some(assigned.origin.into())
}

fn named_identity(request: &RoutedRequest<'_>) -> Result<Identity, ApiError> {
    let identity = request.resource();
    if is_valid_name(identity) {
        // Don't normalize the identity, because older versions stored identities as they were
        // typed.
        Ok(Identity::from(identity))
    } else {
        Err(ApiError::InvalidIdentity(identity.to_owned()))
    }
}
