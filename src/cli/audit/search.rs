//! `kes audit search`: combines the results of several logs.
//!
//! Each log sends its results in parts. With `--json`, the matching records are printed in the
//! order of their times. Otherwise they are counted by
//! [activity](keswick_wire::audit_search::Activity). At the end, the command prints each log's gaps
//! (`keswick_access::audit::search::continuity`).

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};
use keswick_access::audit::search::{activity_of, names_client, time_order};
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::text::printable::escape_for_display;
use keswick_base::text::quoting::quote;
use keswick_wire::audit_search::{Activity, AuditQuery, RESULT_UNKNOWN, RecordPeriod};

use super::args::AuditSearchArgs;
use super::coverage;
use super::filters::is_without_key;
use super::searched_log::{SearchedLog, search_files, search_servers};
use crate::connect;
use crate::failure::Failure;
use crate::terminal::output::{Output, print_note, print_stderr};

/// Maximum number of rows in the summary.
const ROWS_MAX: usize = 20_000;

/// Number of leading digits that the summary shows of an identity that is a hash.
const IDENTITY_DIGITS: usize = 12;

/// Name of the key in a row that counts all keys.
const MERGED_KEYS: &str = "*";

/// Tracks whether any record has matched, and which requested clients have appeared.
struct Matches<'a> {
    /// Whether no record has matched so far.
    is_empty: bool,
    /// The values of `--client` that no match has named.
    unseen_clients: Vec<&'a String>,
}

impl Matches<'_> {
    /// Records a match. Calls `activity`, which may parse a record, only while a client is unseen.
    fn add(&mut self, activity: impl FnOnce() -> Activity) {
        self.is_empty = false;
        if !self.unseen_clients.is_empty() {
            let activity = activity();
            self.unseen_clients
                .retain(|client| !names_client(&activity, client));
        }
    }
}

/// Runs `kes audit search`, on the local logs in `args.paths`, or else on the servers.
pub(super) async fn run(args: &AuditSearchArgs) -> Result<(), Failure> {
    let usage = |message| Err(Failure::usage("kes audit search", message));
    if let (Some(since), Some(until)) = (args.since, args.until)
        && until < since
    {
        return usage("'--until' is before '--since'");
    }

    if !args.key.is_empty() && args.operation.iter().any(|name| is_without_key(name)) {
        return usage("'--key' cannot match an operation that has no key");
    }

    // The query has one field for the first value of each filter, and one for its alternatives.
    let all_but_first = |values: &[String]| values.iter().skip(1).cloned().collect();
    let query = AuditQuery {
        key: args.key.first().cloned(),
        or_keys: all_but_first(&args.key),
        client: args.client.first().cloned(),
        or_clients: all_but_first(&args.client),
        operation: args.operation.first().cloned(),
        or_operations: all_but_first(&args.operation),
        outcome: args.outcome.first().cloned(),
        or_outcomes: all_but_first(&args.outcome),
        since: args.since,
        until: args.until,
        records: args.json,
    };

    let mut logs = match (&args.paths[..], &args.connection.server) {
        ([], _) => {
            let connection = connect::connect(&args.connection)?;
            search_servers(&connection.client, &connection.endpoints, &query).await
        }
        (paths, None) => search_files(paths, &query),
        (_, Some(_)) => return usage("give either directories or '--server'"),
    };

    let mut matches = Matches {
        is_empty: true,
        unseen_clients: args.client.iter().collect(),
    };
    if args.json {
        print_records(&mut logs, &mut matches).await?;
    } else {
        print_summary(&mut logs, &mut matches).await?;
    }

    print_period(&query);
    if matches.is_empty && !args.key.is_empty() {
        // The user may have given an alias. The note says that '--key' never matches an alias, and
        // how to find the name of the key behind it.
        print_note(
            "'--key' matches no alias, but the name of its key, which 'kes access ls --key \
             alias/NAME' shows. Name a secret as MOUNT/PATH, without 'data/' or 'metadata/'",
        );
    }
    for client in matches.unseen_clients {
        print_note(&format!(
            "no matching record names the client {}; give a name from 'kes access ls', at least 8 \
             digits of an identity, or login:MOUNT:ROLE",
            quote(client)
        ));
    }
    if !args.paths.is_empty() {
        // The note names two kinds of missing requests: those to other servers, and those that the
        // searched servers have served before or after the periods that their logs cover.
        print_note(
            "only these logs were searched; other servers may have served too, and these ones \
             outside the times that their logs cover",
        );
    }

    coverage::check(&mut logs, &query, !matches.is_empty);
    report_logs(&logs)
}

fn print_period(query: &AuditQuery) {
    let text = |seconds| Timestamp::from_seconds(seconds).to_string();
    let since = query.since.map_or("the oldest record".to_owned(), text);
    let until = text(query.until.unwrap_or_else(|| Timestamp::now().seconds));
    print_stderr(&format!("Period: {since} to {until}\n"));
}

/// Prints what each log covers and lacks. Fails if there is a gap.
fn report_logs(logs: &[SearchedLog]) -> Result<(), Failure> {
    for SearchedLog {
        name,
        covered: RecordPeriod { first, last },
        notes,
        gaps,
        ..
    } in logs
    {
        // The times are in UTC, but lack the `Z`. They are empty if no record of the log is known.
        let period = (!first.is_empty()).then(|| format!("covers {first}Z to {last}Z"));
        let kinds = [
            ("Log:  ", period.as_slice()),
            ("Note: ", notes),
            ("Gap:  ", gaps),
        ];
        for (label, lines) in kinds {
            for line in lines {
                let text = format!("{name}: {line}");
                print_stderr(&Output::detect().wrap(label, &escape_for_display(&text)));
            }
        }
    }

    if logs.iter().any(|log| !log.gaps.is_empty()) {
        return Err(Failure::Refused(
            "the result is not reliable, because of the gaps above".to_owned(),
        ));
    }
    Ok(())
}

/// Prints the records of all `logs`, merged by time.
async fn print_records(logs: &mut [SearchedLog], matches: &mut Matches<'_>) -> Result<(), Failure> {
    let output = Output::detect();
    // Records that are in their final order, but not printed yet.
    let mut unprinted = String::new();
    loop {
        // The earliest record is known only once each unfinished log has a record ready.
        for log in &mut *logs {
            while log.records.is_empty() && log.receive_records().await {
                // Print after each received part, so that the output appears during the search.
                output.print(&std::mem::take(&mut unprinted))?;
            }
        }

        let pending = logs
            .iter_mut()
            .map(|log| &mut log.records)
            .filter(|records| !records.is_empty());
        let earliest = pending.min_by(|one, other| time_order(&one[0]).cmp(&time_order(&other[0])));
        let Some(record) = earliest.and_then(|records| records.pop_front()) else {
            return output.print(&unprinted);
        };

        matches.add(|| activity_of(&serde_json::from_str(&record).unwrap_or_default()));
        unprinted.push_str(&escape_for_display(&record));
        unprinted.push('\n');
    }
}

/// The number and the period of the matches for each activity.
#[derive(Default)]
struct Summary {
    totals: BTreeMap<Activity, (u64, RecordPeriod)>,
    /// Whether the rows of all keys are merged, because there were too many.
    merges_keys: bool,
}

impl Summary {
    /// Adds `count` matches. Once there are more than [`ROWS_MAX`] rows, merges the rows that
    /// differ only in their keys, and does the same with all later matches.
    fn add(&mut self, mut activity: Activity, count: u64, period: &RecordPeriod) {
        if self.merges_keys && !activity.key.is_empty() {
            MERGED_KEYS.clone_into(&mut activity.key);
            activity.other_key.clear();
        }

        let (total, whole_period) = self.totals.entry(activity).or_default();
        *total += count;
        whole_period.include(&period.first);
        whole_period.include(&period.last);

        if self.totals.len() > ROWS_MAX && !self.merges_keys {
            self.merges_keys = true;
            for (activity, (count, period)) in std::mem::take(&mut self.totals) {
                self.add(activity, count, &period);
            }
        }
    }
}

/// Receives the counts of all `logs`, and prints a table with one row for each activity.
async fn print_summary(logs: &mut [SearchedLog], matches: &mut Matches<'_>) -> Result<(), Failure> {
    let mut summary = Summary::default();
    // Turn each log into a stream of the counts in its parts, and read all streams concurrently.
    let parts = logs.iter_mut().map(|log| {
        Box::pin(stream::unfold(log, async |log| {
            let counts = log.receive().await?;
            Some((counts, log))
        }))
    });
    let mut parts = stream::select_all(parts);

    while let Some(counts) = parts.next().await {
        for row in counts {
            matches.add(|| row.activity.clone());
            summary.add(row.activity, row.count, &row.period);
        }

        // `Summary::add` has already merged the keys, and there are still too many rows.
        if summary.totals.len() > ROWS_MAX {
            return Err(Failure::Refused(format!(
                "the summary has more than {ROWS_MAX} rows; add a filter, or use '--json'"
            )));
        }
    }

    if summary.totals.is_empty() {
        return Output::detect().print("No matching record was found\n");
    }
    if summary.merges_keys {
        print_note(&format!(
            "the summary would have more than {ROWS_MAX} rows, so each row counts all keys \
             ({MERGED_KEYS}); to see their names, add a filter, or use '--json'"
        ));
    }

    if summary
        .totals
        .keys()
        .any(|activity| activity.is_result_unknown)
    {
        print_note(
            "a change with the outcome 'unknown' has failed for its client, but may have been made",
        );
    }

    let rows = summary
        .totals
        .into_iter()
        .map(|(activity, (count, period))| {
            let Activity {
                policy,
                mut identity,
                mut key,
                other_key,
                operation,
                mut outcome,
                is_result_unknown,
            } = activity;
            if is_result_unknown {
                RESULT_UNKNOWN.clone_into(&mut outcome);
            }
            if Identity::from(&*identity).is_key_hash() {
                identity.truncate(IDENTITY_DIGITS);
            }
            if !other_key.is_empty() && other_key != key {
                key = format!("{key},{other_key}");
            }

            [
                policy,
                identity,
                operation,
                key,
                outcome,
                count.to_string(),
                period.first + "Z",
                period.last + "Z",
            ]
        });

    let output = Output::detect();
    output.print(&output.table(
        [
            "Client",
            "Identity",
            "Operation",
            "Key",
            "Outcome",
            "Count",
            "First",
            "Last",
        ],
        rows,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_the_limit_of_rows_the_keys_are_merged_and_no_match_is_lost() {
        let mut summary = Summary::default();
        let create = |client: &str, key: usize| Activity {
            policy: client.to_owned(),
            operation: "create".to_owned(),
            key: key.to_string(),
            ..Activity::default()
        };

        summary.add(create("minio", 0), 1, &RecordPeriod::default());
        for key in 0..ROWS_MAX + 1000 {
            summary.add(create("app", key), 1, &RecordPeriod::default());
        }

        let rows = summary
            .totals
            .iter()
            .map(|(row, (count, _))| (&*row.policy, &*row.key, *count))
            .collect::<Vec<_>>();
        assert_eq!(rows, [("app", "*", 21_000), ("minio", "*", 1)]);
    }
}
