//! Warns if a grant shares keys or KV secrets with the policy of another application.

use std::collections::BTreeSet;

use keswick_access::authz::policy::Policy;
use keswick_base::text::quoting::quote;
use keswick_wire::kv::SecretRight;
use keswick_wire::policy::PolicyResponse;
use keswick_wire::routes;

use super::Grant;
use super::wanted::Wanted;
use crate::access::default_keys;
use crate::access::policies::{Policies, SEARCH_TIMEOUT, rules_of};
use crate::access::preset::RUSTFS_PROBE_KEY;
use crate::terminal::output::print_labeled_error;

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

/// Maximum number of policies that get a warning of their own.
const WARNINGS_MAX: usize = 10;

impl Grant<'_> {
    /// Warns of the other policies that overlap with the `wanted` rules, and returns their names.
    /// Returns `None` if not all policies could be read.
    pub(super) async fn warn_of_overlaps(&self, wanted: &Wanted) -> Option<Vec<String>> {
        let own_rules = Policy::new(wanted.rules.allow.0.clone(), wanted.rules.deny.0.clone());
        // Comparing the rules with themselves yields all keys and secrets that they can use.
        let uses_keys_or_secrets = describe_overlap(&own_rules, &own_rules).is_some();
        if !uses_keys_or_secrets {
            return Some(Vec::new());
        }

        let policies = Policies::within(self.client, SEARCH_TIMEOUT).await;
        let overlaps = policies
            .found
            .iter()
            .filter(|other| other.name != self.name)
            .filter_map(|other| Some((other, describe_overlap(&own_rules, &rules_of(other))?)))
            .collect::<Vec<_>>();

        for (other, overlap) in overlaps.iter().take(WARNINGS_MAX) {
            warn(other, overlap, wanted.default_key.as_deref());
        }
        if overlaps.len() > WARNINGS_MAX {
            let omitted_count = overlaps.len() - WARNINGS_MAX;
            let warning = format!("{omitted_count} more policies overlap; '--json' lists them");
            print_labeled_error("WARNING:", &warning);
        }

        if let Some(gap) = &policies.gap {
            gap.report("whether other applications can use the same keys or secrets");
            return None;
        }
        Some(
            overlaps
                .iter()
                .map(|(other, _)| other.name.clone())
                .collect(),
        )
    }
}

/// Warns that the policy `other` can also use the keys and secrets that `overlap` describes.
/// `default_key` is the key with which the granted application, if it is MinIO, encrypts its
/// settings.
fn warn(other: &PolicyResponse, overlap: &str, default_key: Option<&str>) {
    let same_default_key = default_key
        .filter(|key| default_keys::of_policy(other).as_deref() == Some(*key))
        .map(|key| format!(", and has the same default key, '{key}'"));
    let warning = format!(
        "the policy {} can also use {overlap}{}. If that is not intended, choose names that don't \
         overlap; see 'Who can use a key' in use/access.md",
        quote(&other.name),
        same_default_key.unwrap_or_default()
    );
    print_labeled_error("WARNING:", &warning);
}

/// Names the keys and secrets that both policies can use. Returns `None` if there are none.
fn describe_overlap(one: &Policy, other: &Policy) -> Option<String> {
    let parts = [("keys", &KEY_USES[..]), ("secrets", &SECRET_USES[..])]
        .into_iter()
        .map(|(noun, routes)| (noun, shared_patterns(one, other, routes)))
        .filter(|(_, patterns)| !patterns.is_empty())
        .map(|(noun, patterns)| format!("the {noun} '{}'", patterns.join(",")))
        .collect::<Vec<_>>();
    (!parts.is_empty()).then(|| parts.join(" and "))
}

/// Returns the patterns of the names for which each policy allows one of `routes`.
///
/// If two patterns overlap, one includes the other, so it is enough to test the pattern of each
/// rule as if it were a name. No real name has a `*`, so the name `app*` represents the names that
/// start with `app` and that match no more specific rule.
fn shared_patterns<'a>(one: &'a Policy, other: &'a Policy, routes: &[&str]) -> Vec<&'a str> {
    let candidates = one
        .allow()
        .iter()
        .chain(other.allow())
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
        .filter(|name| can_use(one, name) && can_use(other, name))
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
                    describe_overlap(one, other).unwrap_or_default(),
                    expected,
                    "{allow} {deny}"
                );
            }
        }
    }
}
