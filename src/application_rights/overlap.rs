//! Finds the keys and KV secrets that a policy shares with the policies of other applications.

use std::collections::BTreeSet;
use std::time::Duration;

use keswick_access::authz::policy::Policy;
use keswick_base::text::quoting::quote;
use keswick_client::Client;
use keswick_wire::kv::SecretRight;
use keswick_wire::policy::PolicyResponse;
use keswick_wire::policy_request::WritePolicyRequest;
use keswick_wire::routes;

use crate::policies::{Policies, SEARCH_TIMEOUT, rules_of};
use crate::preset::RUSTFS_PROBE_KEY;
use keswick_client::unchecked::Notice;

/// The routes that use a key. A policy that only manages keys belongs to no application.
const KEY_USES: [&str; 6] = [
    routes::KEY_GENERATE,
    routes::KEY_ENCRYPT,
    routes::KEY_DECRYPT,
    routes::KEY_REWRAP,
    routes::KEY_HMAC,
    routes::KEY_SIGN,
];

/// The routes that read or change a secret.
const SECRET_USES: [&str; 3] = [
    SecretRight::Read.path(),
    SecretRight::Write.path(),
    SecretRight::Delete.path(),
];

/// Maximum number of policies that a message names.
const NAMED_POLICIES_MAX: usize = 10;

/// Time limit for reading all policies, if a change can't be made without the result.
const DECISION_TIMEOUT: Duration = Duration::from_secs(120);

/// Checks the `rules` that the policy `name` is about to get instead of its `current` ones. Warns
/// of the other policies that can use the same keys or secrets, and returns their names. Returns
/// `None` if not all policies could be read.
///
/// # Errors
///
/// The message of a refusal if the rules share more than the current ones, or if a failure has left
/// that open. `force` turns both into warnings.
pub async fn check(
    client: &Client,
    name: &str,
    current: Option<&PolicyResponse>,
    rules: &WritePolicyRequest,
    force: bool,
    notify: fn(Notice),
) -> Result<Option<Vec<String>>, String> {
    const QUESTION: &str = "whether other applications can use the same keys or secrets";

    let rules = Policy::new(rules.allow.0.clone(), rules.deny.0.clone());
    let current = current.map(rules_of).unwrap_or_default();
    let nothing = Policy::default();
    // Comparing the rules with themselves yields all keys and secrets that they can use.
    if describe_overlap(&rules, &rules, &nothing).is_none() {
        return Ok(Some(Vec::new()));
    }
    let may_refuse = !force && describe_overlap(&rules, &rules, &current).is_some();

    let limit = if may_refuse {
        DECISION_TIMEOUT
    } else {
        SEARCH_TIMEOUT
    };
    let policies = Policies::within(client, limit).await;
    let overlaps_beyond = |known: &Policy| {
        let others = policies.found.iter().filter(|other| other.name != name);
        others
            .filter_map(|other| {
                Some((
                    &other.name,
                    describe_overlap(&rules, &rules_of(other), known)?,
                ))
            })
            .collect::<Vec<_>>()
    };

    if may_refuse {
        let new_overlaps = overlaps_beyond(&current);
        if !new_overlaps.is_empty() {
            return Err(format!(
                "{}. Choose names that don't overlap, or use '--force' to share them",
                describe_all(&new_overlaps)
            ));
        }
        if let Some(gap) = policies.gap.as_ref().filter(|gap| gap.is_unfinished()) {
            return Err(format!("{}; repeat the command", gap.message(QUESTION)));
        }
    }

    let overlaps = overlaps_beyond(&nothing);
    if !overlaps.is_empty() {
        notify(Notice::Warning(describe_all(&overlaps)));
    }
    if let Some(gap) = &policies.gap {
        notify(gap.notice(QUESTION));
        return Ok(None);
    }
    Ok(Some(
        overlaps.into_iter().map(|(name, _)| name.clone()).collect(),
    ))
}

/// Describes `overlaps`, each of which is the name of a policy and what it shares.
fn describe_all(overlaps: &[(&String, String)]) -> String {
    let named = overlaps
        .iter()
        .take(NAMED_POLICIES_MAX)
        .map(|(name, shared)| format!("the policy {} can also use {shared}", quote(name)));
    let more = (overlaps.len() > NAMED_POLICIES_MAX).then(|| {
        format!(
            "{} more policies overlap",
            overlaps.len() - NAMED_POLICIES_MAX
        )
    });
    named.chain(more).collect::<Vec<_>>().join("; ")
}

/// Names the keys and secrets that `one` and `other` can use, and `known` can't. Returns `None` if
/// there are none.
fn describe_overlap(one: &Policy, other: &Policy, known: &Policy) -> Option<String> {
    let parts = [("keys", &KEY_USES[..]), ("secrets", &SECRET_USES[..])]
        .into_iter()
        .map(|(noun, routes)| (noun, shared_patterns([one, other, known], routes)))
        .filter(|(_, patterns)| !patterns.is_empty())
        .map(|(noun, patterns)| format!("the {noun} '{}'", patterns.join(",")))
        .collect::<Vec<_>>();
    (!parts.is_empty()).then(|| parts.join(" and "))
}

/// Returns the patterns of the names for which `one` and `other` allow one of `routes`, and `known`
/// allows none.
///
/// If two patterns overlap, one includes the other, so it is enough to test the pattern of each
/// rule as if it were a name. No real name has a `*`, so the name `app*` represents the names that
/// start with `app` and that match no more specific rule.
fn shared_patterns<'a>([one, other, known]: [&'a Policy; 3], routes: &[&str]) -> Vec<&'a str> {
    let candidates = one
        .allow()
        .iter()
        .chain(other.allow())
        .chain(known.deny())
        .filter_map(|rule| {
            routes
                .iter()
                .find_map(|route| rule.as_str().strip_prefix(route))
        })
        // A broad rule such as `/v1/*` starts with none of the routes, but allows every key
        // name. It allows no secret, because a rule for secrets must spell out its operation.
        .chain(["*"])
        .collect::<BTreeSet<_>>();

    let can_use = |policy: &Policy, name: &str| {
        routes
            .iter()
            .any(|route| policy.allows([route, name].concat()))
    };
    candidates
        .into_iter()
        // Every RustFS needs the key of its health check, which protects no data.
        .filter(|name| *name != RUSTFS_PROBE_KEY)
        .filter(|name| can_use(one, name) && can_use(other, name) && !can_use(known, name))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policies_overlap_where_both_allow_a_use_that_neither_denies() {
        let own = Policy::new(["/v1/key/generate/minio-hr*", "/v1/kv/read/s/hr/*"], []);
        for (allow, deny, expected) in [
            ("/v1/key/decrypt/minio*", "", "the keys 'minio-hr*'"),
            ("/v1/key/decrypt/minio-hr-1", "", "the keys 'minio-hr-1'"),
            ("/v1/key/*", "/v1/key/decrypt/*", "the keys 'minio-hr*'"),
            (
                "/v1/key/hmac/m*",
                "/v1/key/hmac/minio-hr",
                "the keys 'minio-hr*'",
            ),
            ("/v1/key/hmac/m*", "/v1/key/hmac/minio-h*", ""),
            ("/v1/key/decrypt/minio", "", ""),
            ("/v1/key/decrypt/minio-it*", "", ""),
            ("/v1/key/describe/*", "", ""),
            ("/v1/kv/write*", "", "the secrets 's/hr/*'"),
            // A wildcard grants no access to secrets unless the rule spells out the operation.
            ("/v1/kv/*", "", ""),
        ] {
            let other = Policy::new([allow], [deny]);
            for (one, other) in [(&own, &other), (&other, &own)] {
                assert_eq!(
                    describe_overlap(one, other, &Policy::default()).unwrap_or_default(),
                    expected,
                    "{allow} {deny}"
                );
            }
        }
    }
}
