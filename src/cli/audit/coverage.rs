//! Decides which gaps a search has, once all logs have been searched.
//!
//! A *gap* is a reason why matching requests may be missing from the result, and makes the command
//! fail. A *note* is only printed. Each server has its own audit log, so a former cluster member
//! whose log was not searched is a gap too. Such members are known from the *history* in which each
//! node records all members that it has seen.

use std::collections::{BTreeMap, BTreeSet};

use keswick_base::clock::Timestamp;
use keswick_wire::audit_search::{AuditQuery, SeenMember};

use super::searched_log::SearchedLog;

/// Completes the gaps and notes of `logs`. Also adds an entry with a gap for each former member
/// that may have served during the queried period. `has_matches` says whether any record has
/// matched.
pub(super) fn check(logs: &mut Vec<SearchedLog>, query: &AuditQuery, has_matches: bool) {
    // Without '--since', the period starts with the oldest record that still exists. If nothing has
    // matched, deleted files remain a gap, because the wanted records may have been in them.
    let since = match query.since {
        None if has_matches => accept_retention(logs, query.until),
        since => since,
    };

    report_copies(logs);
    for log in &mut *logs {
        report_short_history(log, since);
    }

    logs.extend(former_members(logs, since));
}

/// Turns the gap before the oldest file of each log into a note, because a search without `--since`
/// asks only for the records that still exist. Returns the earliest start of such a log, or `None`
/// if no files were deleted.
fn accept_retention(logs: &mut [SearchedLog], until: Option<i64>) -> Option<i64> {
    let mut starts = Vec::new();
    for log in logs {
        let Some(start) = start_of(log) else {
            continue;
        };
        // If the log starts after the period, all records of the period are lost. That stays a gap.
        if until.is_some_and(|until| until < start) {
            continue;
        }
        let Some(gap_index) = log.retention_gap.take() else {
            continue;
        };

        log.gaps.remove(gap_index);
        log.notes.push(format!(
            "its records before {}Z were deleted or moved",
            log.covered.first
        ));
        starts.push(start);
    }

    starts.into_iter().min()
}

/// Returns the Unix time of the oldest record, or `None` without records.
fn start_of(log: &SearchedLog) -> Option<i64> {
    // The time is in UTC, but lacks the `Z`. Without records it is empty, and fails to parse.
    Some(Timestamp::parse_rfc3339(&format!("{}Z", log.covered.first))?.seconds)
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
    /// Seconds that may pass during a node's first start between its first audit record and the
    /// beginning of its member history.
    const START_SECONDS: i64 = 60;

    let Some(history) = &log.server.history else {
        // A local file has no server, and thus no history either.
        let is_from_server = !log.server.log_id.is_empty();
        if is_from_server {
            let note = "is starting, or runs an older release, which counts a batch as one use \
                        and notices fewer gaps";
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
    // A history that was lost is a gap. One that merely began later than the audit log is only a
    // note, because the log itself records the removals of members from that time.
    if history.was_lost {
        log.gaps.push(text);
    } else if start_of(log).is_some_and(|start| start + START_SECONDS < history.since) {
        log.notes.push(text);
    }
}

/// Returns an entry for each node that may have served from `since` on, and is neither a member nor
/// among the searched servers.
fn former_members(logs: &[SearchedLog], since: Option<i64>) -> Vec<SearchedLog> {
    let mut history_members = merged_histories(logs);

    // A member that was removed before the histories began appears only in the audit record of its
    // removal.
    let mut removed_names = logs
        .iter()
        .filter(|log| !log.server.node.is_empty())
        .flat_map(|log| &log.removed_members)
        .collect::<BTreeSet<_>>();
    removed_names.retain(|name| {
        logs.iter().all(|log| log.server.node != **name)
            && history_members.values().all(|member| member.name != **name)
    });

    // Keep only the members that were not searched, are no current members, and have not left
    // before the period.
    history_members.retain(|id, member| {
        let is_listed =
            |log: &SearchedLog| log.server.node_id == **id || log.server.members.contains_key(*id);
        let has_left_before_period = member
            .until
            .zip(since)
            .is_some_and(|(until, since)| until < since);
        !logs.iter().any(is_listed) && !has_left_before_period
    });

    let missing_log = |name: &str, detail: &str| {
        SearchedLog::missing(
            name,
            &format!("was removed or replaced, and {detail}; search its directory"),
        )
    };
    let logs_of_history_members =
        history_members
            .values()
            .map(|member| match member.until.map(Timestamp::from_seconds) {
                Some(time) => missing_log(&member.name, &format!("may have served until {time}")),
                None => missing_log(&member.name, "may still serve"),
            });
    let logs_of_removed_names = removed_names
        .iter()
        .map(|name| missing_log(name, "was a member during the period"));
    logs_of_history_members
        .chain(logs_of_removed_names)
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
