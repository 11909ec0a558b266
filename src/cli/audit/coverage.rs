//! Decides which gaps (`keswick_access::audit::search::continuity`) a search has, once all logs
//! have been searched.
//!
//! A gap makes the command fail. A note is only printed. Each server has its own audit log, so a
//! former cluster member whose log was not searched is a gap too. Such members are known from the
//! *member history* in which each node records all members that it has seen.
//!
//! A server deletes the oldest files of its log. The missing records before the oldest remaining
//! file are the log's *retention gap*.

use std::collections::{BTreeMap, BTreeSet};

use keswick_base::clock::Timestamp;
use keswick_wire::audit_search::{AuditQuery, SeenMember};

use super::searched_log::SearchedLog;

/// Seconds that may pass during a node's first start between its first audit record and the
/// beginning of its member history.
const TOLERANCE_SECONDS: i64 = 60;

/// Completes the gaps and notes of `logs`. Also adds an entry with a gap for each former member
/// that may have served during the queried period. `has_matches` says whether any record has
/// matched.
pub(super) fn check(logs: &mut Vec<SearchedLog>, query: &AuditQuery, has_matches: bool) {
    // Without '--since', the user asks only for the records that still exist, so a retention gap is
    // acceptable. But not if nothing has matched: the wanted records may have been deleted.
    let mut since = query.since;
    if since.is_none() && has_matches {
        since = logs
            .iter()
            .filter_map(|log| end_of_retention_gap(log, query.until))
            .min();
        for log in &mut *logs {
            if end_of_retention_gap(log, query.until).is_some() {
                turn_retention_gap_into_note(log);
            }
        }
    }

    report_restore(logs, query, has_matches);
    report_copies(logs);
    for log in &mut *logs {
        report_short_history(log, since);
    }

    logs.extend(former_members(logs, since));
}

/// Returns the Unix time at which the retention gap of `log` ends. Returns `None` if the log has no
/// such gap, or if the gap lasts beyond `until`, so that all records of the queried period are
/// lost.
fn end_of_retention_gap(log: &SearchedLog, until: Option<i64>) -> Option<i64> {
    let start = start_of(log)?;
    let starts_within_period = until.is_none_or(|until| start <= until);
    (log.retention_gap.is_some() && starts_within_period).then_some(start)
}

fn turn_retention_gap_into_note(log: &mut SearchedLog) {
    if let Some(index_in_gaps) = log.retention_gap.take() {
        log.gaps.remove(index_in_gaps);
        log.notes.push(format!(
            "its records before {}Z were deleted or moved",
            log.covered.first
        ));
    }
}

/// Returns the Unix time of the oldest record, or `None` without records.
fn start_of(log: &SearchedLog) -> Option<i64> {
    // The time is in UTC, but lacks the `Z`. Without records it is empty, and fails to parse.
    Some(Timestamp::parse_rfc3339(&format!("{}Z", log.covered.first))?.seconds)
}

/// Adds a gap if the cluster has begun with a restore during the period, and no log is older. As
/// with deleted records, a note is enough for a search that has matches and no '--since'.
fn report_restore(logs: &mut [SearchedLog], query: &AuditQuery, has_matches: bool) {
    let beginning = |log: &SearchedLog| {
        let history = log.server.history.as_ref()?;
        history.is_restored.then_some(history.since)
    };
    let Some(began_at) = logs.iter().filter_map(beginning).min() else {
        return;
    };
    let has_older_log = logs
        .iter()
        .filter_map(start_of)
        .any(|start| start + TOLERANCE_SECONDS < began_at);
    if has_older_log || query.since.is_some_and(|since| since >= began_at) {
        return;
    }

    let text = format!(
        "has begun with a restore at {}; search your copies of the former logs",
        Timestamp::from_seconds(began_at)
    );
    if let Some(log) = logs.iter_mut().find(|log| beginning(log) == Some(began_at)) {
        if query.since.is_none() && has_matches {
            log.notes.push(text);
        } else {
            log.gaps.push(text);
        }
    }
}

/// Adds a gap to each log that is a copy of another one.
fn report_copies(logs: &mut [SearchedLog]) {
    // A copy has the same ID of its hash chain as the original. The ID is empty if it is unknown.
    let mut names = BTreeMap::new();
    for log in logs.iter_mut().filter(|log| !log.chain.is_empty()) {
        if let Some(other) = names.insert(log.chain.clone(), log.name.clone()) {
            log.gaps.push(format!(
                "is the same log as {other}, so requests are counted twice; search only the newer \
                 copy"
            ));
        }
    }
}

/// Adds a gap or a note to `log` if its server's history of members does not cover the period.
fn report_short_history(log: &mut SearchedLog, since: Option<i64>) {
    let Some(history) = &log.server.history else {
        // A local file has no server, and thus no history either.
        let is_from_server = !log.server.log_id.is_empty();
        if is_from_server {
            let note = "is starting, and notices fewer gaps";
            log.notes.push(note.to_owned());
        }
        return;
    };
    let covers_period = since.is_some_and(|since| history.since < since);
    if covers_period {
        return;
    }

    let text = format!(
        "knows the former members only from {}",
        Timestamp::from_seconds(history.since)
    );
    // A history that was lost is a gap. If the history merely begins later than the audit log, a
    // note is enough: the log has a record for each member that was removed in between.
    if history.was_lost {
        log.gaps.push(text);
    } else if start_of(log).is_some_and(|start| start + TOLERANCE_SECONDS < history.since) {
        log.notes.push(text);
    }
}

/// Returns an entry for each node that may have served from `since` on, and is neither a member nor
/// among the searched servers.
fn former_members(logs: &[SearchedLog], since: Option<i64>) -> Vec<SearchedLog> {
    let history_members = merged_histories(logs);
    let missing_log = |name: &str, detail: &str| {
        SearchedLog::missing(
            name,
            &format!("was removed or replaced, and {detail}; search its directory"),
        )
    };
    let logs_of_history_members = history_members
        .iter()
        .filter(|(id, _)| !is_searched_or_current(id, logs))
        .map(|(_, member)| member)
        .filter(|member| may_have_served_since(member, since))
        .map(|member| match member.until.map(Timestamp::from_seconds) {
            Some(time) => missing_log(&member.name, &format!("may have served until {time}")),
            None => missing_log(&member.name, "may still serve"),
        });
    let logs_of_removed_names = removed_before_histories(logs, &history_members)
        .into_iter()
        .map(|name| missing_log(name, "was a member during the period"));
    logs_of_history_members
        .chain(logs_of_removed_names)
        .collect()
}

/// Returns whether the log of the node `id` was searched, or the node is still a member. A current
/// member without a result has its own gap already.
fn is_searched_or_current(id: &str, logs: &[SearchedLog]) -> bool {
    logs.iter()
        .any(|log| log.server.node_id == id || log.server.members.contains_key(id))
}

fn may_have_served_since(member: &SeenMember, since: Option<i64>) -> bool {
    match (since, member.until) {
        (Some(since), Some(left_at)) => left_at >= since,
        _ => true,
    }
}

/// Returns the names of the unsearched members that were removed before the histories began. Only
/// the audit records of their removals name them.
fn removed_before_histories<'a>(
    logs: &'a [SearchedLog],
    history_members: &BTreeMap<&String, SeenMember>,
) -> BTreeSet<&'a String> {
    let is_from_cluster_node = |log: &&SearchedLog| !log.server.node.is_empty();
    let is_searched = |name: &str| logs.iter().any(|log| log.server.node == name);
    let is_in_history = |name: &str| history_members.values().any(|member| member.name == name);
    logs.iter()
        .filter(is_from_cluster_node)
        .flat_map(|log| &log.removed_members)
        .filter(|name| !is_searched(name.as_str()) && !is_in_history(name.as_str()))
        .collect()
}

/// Returns the members in the histories of all servers, by their IDs.
fn merged_histories(logs: &[SearchedLog]) -> BTreeMap<&String, SeenMember> {
    let mut members = BTreeMap::<&String, SeenMember>::new();
    let histories = logs.iter().filter_map(|log| log.server.history.as_ref());
    for (id, member) in histories.flat_map(|history| &history.members) {
        let merged = members.entry(id).or_insert_with(|| member.clone());
        // A server that was stopped notices a member's departure late, so the earliest of the known
        // times counts.
        merged.until = [merged.until, member.until].into_iter().flatten().min();
    }
    members
}
