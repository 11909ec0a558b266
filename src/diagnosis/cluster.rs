//! Findings that follow from comparing the reports of several servers.
//!
//! Each rule returns `None` or an empty list if it finds no problem. Only cluster nodes report
//! [facts](keswick_wire::diagnosis::MemberFacts).

use std::collections::{BTreeMap, BTreeSet};

use keswick_base::limits::{CLUSTER_KEYS_MAX, LAG_ENTRIES_MAX, MANY_CLUSTER_KEYS};
use keswick_wire::diagnosis::Usage;

use crate::finding::Severity::{Critical, Note, Warning};
use crate::finding::{Finding, Severity};
use crate::node::high_usage;
use crate::observations::Observations;

/// Number of leader changes in 15 minutes that is a warning, as in the alert `KesLeaderChanges`. A
/// rolling restart of three nodes causes fewer.
const FREQUENT_LEADER_CHANGES: usize = 4;

/// Round-trip time in milliseconds from which a network is reported as slow.
const SLOW_ROUND_TRIP_MS: u64 = 200;

pub(crate) fn findings(observations: &Observations<'_>) -> Vec<Finding> {
    let finding_lists = [settings, lagging_members, slow_links].map(|rule| rule(observations));
    let single_findings = [
        different_clusters,
        leader_changes,
        key_limit,
        kv_limit,
        memory_limit,
        unenforced_memory_limit,
        two_leaders,
        no_essential_key,
        unprotected_default_keys,
        releases,
        feature_level,
    ]
    .map(|rule| rule(observations));

    finding_lists
        .into_iter()
        .flatten()
        .chain(single_findings.into_iter().flatten())
        .collect()
}

/// Describes which node has which value, given pairs of node and value. Returns `None` if all
/// values are equal.
fn describe_difference<'a>(values: impl Iterator<Item = (&'a str, &'a str)>) -> Option<String> {
    let mut nodes = BTreeMap::<_, Vec<_>>::new();
    values.for_each(|(node, value)| nodes.entry(value).or_default().push(node));
    let groups = nodes
        .iter()
        .map(|(value, nodes)| format!("{value} on {}", nodes.join(", ")));
    (nodes.len() > 1).then(|| groups.collect::<Vec<_>>().join("; "))
}

fn different_clusters(observations: &Observations<'_>) -> Option<Finding> {
    let ids = observations
        .surveys
        .iter()
        .map(|survey| &survey.server)
        .filter_map(|server| Some((&*server.name, &*server.cluster.as_ref()?.cluster_id)))
        // An empty ID means that the server doesn't know it.
        .filter(|(_, id)| !id.is_empty());
    let ids = describe_difference(ids)?;

    let message = format!("the servers belong to different clusters: {ids}");
    let action = "give clients and this command the servers of one cluster; keep the disks of both";
    Some(Finding::new(
        Critical,
        "different_clusters",
        message,
        action,
    ))
}

/// Reports two leaders with the same cluster ID, if one doesn't list the other as a member. Two
/// leaders that do list each other may only be in the middle of an election.
fn two_leaders(observations: &Observations<'_>) -> Option<Finding> {
    let is_ready = |name: &str| observations.nodes[name].not_ready.is_empty();
    let leaders = observations
        .members()
        .filter(|(name, facts)| facts.leader.as_deref() == Some(name) && is_ready(name))
        .collect::<Vec<_>>();

    let message = "the cluster has split into two with the same ID, which can create different \
                   keys with one name";
    let action = "stop one cluster now, and keep its disks; see 'Two clusters after a recovery' in \
                  repair/recovery.md";

    for &(name, facts) in &leaders {
        for &(other, other_facts) in &leaders {
            let has_same_id = facts.cluster_id == other_facts.cluster_id;
            // A leader reports a lag for each of its members.
            let lists_other = facts.lags.contains_key(other);
            if other != name && has_same_id && !lists_other {
                let finding = Finding::new(Critical, "two_leaders", message, action);
                return Some(finding.on([name, other]));
            }
        }
    }
    None
}

/// Describes each setting that doesn't have the same value on all `nodes`, given their names and
/// settings.
pub fn differing_settings(nodes: &BTreeMap<&str, &BTreeMap<String, String>>) -> Vec<String> {
    let names = nodes
        .values()
        .flat_map(|settings| settings.keys())
        .collect::<BTreeSet<_>>();
    names
        .into_iter()
        .filter_map(|setting| {
            let values = nodes
                .iter()
                .filter_map(|(node, settings)| Some((*node, settings.get(setting)?.as_str())));
            Some(format!(
                "the setting `{setting}` differs between the nodes: {}",
                describe_difference(values)?
            ))
        })
        .collect()
}

fn settings(observations: &Observations<'_>) -> Vec<Finding> {
    let nodes = observations
        .nodes
        .iter()
        // A server without a cluster has no name.
        .filter(|(_, report)| !report.name.is_empty())
        .map(|(name, report)| (*name, &report.settings));

    let action = "give all members the same setting, and reload or restart them; see \
                  reference/configuration.md";
    differing_settings(&nodes.collect())
        .into_iter()
        .map(|message| Finding::new(Warning, "settings_differ", message, action))
        .collect()
}

fn lagging_members(observations: &Observations<'_>) -> Vec<Finding> {
    let lagging = observations
        .members()
        .flat_map(|(_, facts)| &facts.lags)
        .filter(|(name, lag)| {
            // Skip a member that has not reported, because `reachability` covers it.
            **lag > LAG_ENTRIES_MAX && observations.nodes.contains_key(name.as_str())
        });

    lagging
        .map(|(name, lag)| {
            let message =
                format!("lacks recent changes: it is {lag} log entries behind the leader");
            let action = "if it does not catch up, see 'KesFollowerLagging' in repair/alerts.md";
            Finding::new(Warning, "member_lags", message, action).on([name.as_str()])
        })
        .collect()
}

/// Reports that members may decrypt without a quorum, but that no key is marked as essential. MinIO
/// can then not start while the quorum is lost.
fn no_essential_key(observations: &Observations<'_>) -> Option<Finding> {
    let is_missing = observations
        .members()
        .any(|(_, facts)| facts.decrypts_without_quorum)
        && observations
            .members()
            .all(|(_, facts)| facts.essential_keys.is_empty());

    let message = "MinIO could not start while most nodes are down, because \
                   `cluster.without_quorum` applies to no key yet";
    let action = "if you use MinIO, run 'kes access grant NAME', or \
                  'kes cluster essential-key add' with its default key";
    is_missing.then(|| Finding::new(Note, "no_essential_key", message.to_owned(), action))
}

/// Reports the object stores whose default key can be removed, or created again.
fn unprotected_default_keys(observations: &Observations<'_>) -> Option<Finding> {
    let stores = observations.unprotected_object_stores.join(", ");
    let message =
        format!("the default key of the object store {stores} is not protected against removal");
    let action = "run 'kes access grant NAME'";
    (!stores.is_empty()).then(|| Finding::new(Note, "default_key_unprotected", message, action))
}

fn slow_links(observations: &Observations<'_>) -> Vec<Finding> {
    let links = observations.members().flat_map(|(from, facts)| {
        facts
            .round_trips_ms
            .iter()
            .filter(|(_, ms)| **ms >= SLOW_ROUND_TRIP_MS)
            .map(move |(to, ms)| (BTreeSet::from([from, to.as_str()]), ms))
    });

    // Both ends may report a link, so keep one entry for each pair of members.
    let distinct_links = links.collect::<BTreeMap<_, _>>();
    let action = "check the network and the load of both; see 'Slow networks and disks' in \
                  deploy/cluster.md";
    distinct_links
        .into_iter()
        .map(|(nodes, ms)| {
            let message = format!(
                "the network between these members is slow: a round trip takes at least {ms} ms"
            );
            Finding::new(Warning, "slow_network", message, action).on(nodes)
        })
        .collect()
}

/// Reports recent changes of the leader, as seen by the member that has seen the most.
fn leader_changes(observations: &Observations<'_>) -> Option<Finding> {
    let former_leaders = observations
        .members()
        .map(|(_, facts)| &facts.former_leaders)
        .max_by_key(|former_leaders| former_leaders.len())?;
    let severity = match former_leaders.len() {
        0 => return None,
        1..FREQUENT_LEADER_CHANGES => Note,
        _ => Warning,
    };

    let message = format!(
        "lost leadership; leader changes in the last 15 minutes: {}",
        former_leaders.len()
    );
    let action = "look for restarts, pauses, and slow disks or networks; see 'KesLeaderChanges' in \
                  repair/alerts.md";
    Some(
        Finding::new(severity, "leader_changes", message, action)
            .routine()
            .on(former_leaders.iter().map(String::as_str)),
    )
}

fn key_limit(observations: &Observations<'_>) -> Option<Finding> {
    let keys = observations.members().map(|(_, facts)| facts.keys).max()?;
    let severity = Severity::critical_if(keys >= CLUSTER_KEYS_MAX as u64);
    let message =
        format!("the cluster is nearly full: it has {keys} of at most {CLUSTER_KEYS_MAX} keys");
    let action = "keep a snapshot, and remove keys that are no longer needed; see 'KesManyKeys' in \
                  repair/alerts.md";
    (keys >= MANY_CLUSTER_KEYS as u64).then(|| Finding::new(severity, "key_limit", message, action))
}

fn kv_limit(observations: &Observations<'_>) -> Option<Finding> {
    let message = observations
        .members()
        .find_map(|(_, facts)| facts.kv_limit.clone())?;
    let action = "writes fail at the limit; see 'Limits' in connect/kv.md";
    Some(Finding::new(Warning, "kv_limit", message, action))
}

/// Reports that the memory which the cluster's data needs is close to or above the smallest limit
/// of any member, including members that don't respond.
fn memory_limit(observations: &Observations<'_>) -> Option<Finding> {
    let needed = observations
        .members()
        .filter_map(|(_, facts)| facts.needed_memory)
        .max()?;
    let limits = observations
        .members()
        .flat_map(|(_, facts)| &facts.memory_limits)
        .map(|(name, limit)| (name.as_str(), *limit))
        .collect::<BTreeSet<_>>();
    let usage = Usage {
        used: needed,
        limit: limits.iter().map(|(_, limit)| *limit).min(),
    };
    // There is no finding unless the usage is close to the limit.
    let (_, limit) = high_usage(&usage)?;

    let effect = if needed > limit {
        "new keys, versions and secrets are refused"
    } else {
        "at the limit, new keys, versions and secrets will be refused"
    };
    let message = format!(
        "is short of memory: it needs {} MiB of memory for a start or a snapshot, and may use {} \
         MiB; {effect}",
        needed.div_ceil(1 << 20),
        limit >> 20
    );
    let action = "give the nodes more memory, or keep a snapshot, and purge removed keys and \
                  secrets: a removal alone frees little; see 'KesMemoryLow' in \
                  repair/alerts.md";

    let severity = Severity::critical_if(needed > limit);
    let smallest = limits
        .into_iter()
        .filter(|(_, member_limit)| *member_limit == limit)
        .map(|(name, _)| name);
    Some(Finding::new(severity, "memory_limit", message, action).on(smallest))
}

/// Reports like [`memory_limit`] for the members that have `cluster.low_memory: warn`. The cluster
/// refuses nothing at their limits.
fn unenforced_memory_limit(observations: &Observations<'_>) -> Option<Finding> {
    let nodes_near_limit = observations.nodes.iter().filter_map(|(name, report)| {
        let facts = report.cluster.as_ref()?;
        // Skip a limit that the cluster enforces, because the rule `memory_limit` covers it.
        if facts.memory_limits.contains_key(*name) {
            return None;
        }

        let (needed, limit) = high_usage(&Usage {
            used: facts.needed_memory?,
            limit: report.memory.limit,
        })?;
        Some((limit, needed, *name))
    });
    // Report the node with the smallest limit.
    let (limit, needed, name) = nodes_near_limit.min()?;

    let message = format!(
        "needs {} MiB of memory for a start or a snapshot, and may use {} MiB; with \
         'cluster.low_memory: warn', nothing is refused, so the node may be killed",
        needed.div_ceil(1 << 20),
        limit >> 20
    );
    let action = "give the node more memory; see 'KesMemoryLow' in repair/alerts.md";
    Some(Finding::new(Warning, "memory_limit", message, action).on([name]))
}

fn releases(observations: &Observations<'_>) -> Option<Finding> {
    let versions = observations
        .nodes
        .iter()
        .map(|(name, report)| match report.version.as_str() {
            "" => (*name, "unknown"),
            version => (*name, version),
        });

    let message = format!("the releases differ: {}", describe_difference(versions)?);
    let action = "see 'Upgrade' in guide/run.md";
    Some(Finding::new(Note, "releases_differ", message, action))
}

/// Reports that a member supports a higher feature level than the cluster uses. The level decides
/// which features are enabled, and `kes cluster upgrade` raises it once all members support it.
fn feature_level(observations: &Observations<'_>) -> Option<Finding> {
    let level = observations
        .members()
        .filter_map(|(_, facts)| facts.level)
        .max()?;
    let newest = observations
        .members()
        .map(|(_, facts)| facts.supported_level)
        .max()
        .filter(|newest| *newest > level)?;

    let older = observations
        .members()
        .filter(|(_, facts)| facts.supported_level < newest)
        .map(|(name, _)| name)
        .collect::<Vec<_>>();

    let (severity, action) = if older.is_empty() {
        (
            Note,
            "when all members are updated and no downgrade is planned, run 'kes cluster upgrade'",
        )
    } else {
        (
            Warning,
            "update these members; see 'Upgrade' in guide/run.md",
        )
    };
    let message = format!(
        "the upgrade is unfinished: the cluster has feature level {level}, and cannot use the \
         features of level {newest} yet"
    );
    Some(Finding::new(severity, "feature_level", message, action).on(older))
}
