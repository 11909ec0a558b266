//! Compares the configured policies and proxies of a joining node with those of the members.

use std::collections::BTreeSet;

use keswick_base::text::quoting::quote;
use keswick_node::KeptConfig;

use super::CONFIG_FILE;
use super::node_config::NodeConfig;

/// Maximum number of differences that a message names.
const NAMED_MAX: usize = 10;

/// Describes the rights that only `node` would give, because none of the `members` has them in its
/// configuration. Returns `None` if there are none, or if the members' policies are unknown.
pub fn extra_rights(node: &NodeConfig, members: &[&NodeConfig]) -> Option<String> {
    let evaluate = |node: &NodeConfig| KeptConfig::evaluate(node.text.expose(), &node.directory);
    let config = evaluate(node)?;
    let members = members
        .iter()
        .filter_map(|member| evaluate(member))
        .collect::<Vec<_>>();
    let first_member = members.first()?;

    let extra_proxies = config
        .proxies
        .iter()
        .filter(|proxy| !members.iter().any(|member| member.proxies.contains(*proxy)))
        .map(|proxy| format!("'tls.proxy' has the identity {}", quote(proxy)));

    // Each entry is `[policy, kind, text]`, where the text is an identity or a rule.
    let entries = &config.policy_entries;
    let extra_grants = entries
        .iter()
        .filter(|[_, kind, _]| kind != "deny")
        .filter(|entry| {
            !members
                .iter()
                .any(|member| member.policy_entries.contains(*entry))
        })
        .map(|[policy, kind, text]| match kind.as_str() {
            "identity" => format!("policy {} has the identity {}", quote(policy), quote(text)),
            _ => format!("policy {} allows {}", quote(policy), quote(text)),
        });

    // `node` also gives an extra right if one of its policies lacks a deny rule that this policy
    // has on all members.
    let own_policies = entries
        .iter()
        .map(|[policy, ..]| policy)
        .collect::<BTreeSet<_>>();
    let missing_denials = first_member
        .policy_entries
        .difference(entries)
        .filter(|[policy, kind, _]| kind == "deny" && own_policies.contains(policy))
        .filter(|entry| {
            members
                .iter()
                .all(|member| member.policy_entries.contains(*entry))
        })
        .map(|[policy, _, rule]| format!("policy {} does not deny {}", quote(policy), quote(rule)));

    let differences = extra_proxies
        .chain(extra_grants)
        .chain(missing_denials)
        .take(NAMED_MAX)
        .collect::<Vec<_>>();
    (!differences.is_empty()).then(|| {
        format!(
            "'{}' gives rights that no member's configuration gives, and that may have been \
             revoked: {}; copy these settings from the file of a member",
            node.directory.join(CONFIG_FILE).display(),
            differences.join(", ")
        )
    })
}
