//! Prints the result of `kes diagnose --store`, which checks an object store, as text or as JSON.

use std::collections::BTreeMap;

use keswick_providers::aws::inspection::ObjectState;
use serde::Serialize;

use super::checklist::Checklist;
use super::counts::{BucketScan, StateFields};
use super::report::{Coverage, StoreReport};
use crate::diagnose::args::DiagnoseArgs;
use crate::failure::Failure;
use crate::terminal::output::Output;

/// The JSON output.
#[derive(Serialize)]
struct StoreDiagnosis<'a> {
    #[serde(flatten)]
    checklist: &'a Checklist,
    /// Absent if the store has not responded.
    #[serde(skip_serializing_if = "Option::is_none")]
    store: Option<StoreSummary<'a>>,
}

#[derive(Serialize)]
struct StoreSummary<'a> {
    address: &'a str,
    coverage: &'static str,
    /// Whether MinIO reaches each address of its key server.
    kms_endpoints: Option<&'a BTreeMap<String, bool>>,
    buckets: Vec<BucketSummary<'a>>,
}

#[derive(Serialize)]
struct BucketSummary<'a> {
    name: &'a str,
    /// Whether every version of every object was counted.
    complete: bool,
    objects: Vec<ObjectCount<'a>>,
}

#[derive(Serialize)]
struct ObjectCount<'a> {
    count: u64,
    #[serde(flatten)]
    state: StateFields<'a>,
}

/// Prints `checklist`, and the counts of `report` if the store has responded.
pub(super) fn print(
    checklist: &Checklist,
    report: Option<&StoreReport>,
    args: &DiagnoseArgs,
) -> Result<(), Failure> {
    let output = Output::detect().with_color(args.color.color);
    if args.json {
        let store = report.map(summary);
        output.print_json(&StoreDiagnosis { checklist, store }, true)?;
        return Ok(());
    }

    if let Some(report) = report
        && args.all_objects
    {
        let rows = report.buckets.iter().flat_map(table_rows);
        output.print(&format!(
            "{}\n",
            output.table(["Bucket", "Objects", "State"], rows)
        ))?;
    }
    output.print(&checklist.diagnosis().to_text(&output))?;
    Ok(())
}

fn summary(report: &StoreReport) -> StoreSummary<'_> {
    let buckets = report.buckets.iter().map(|bucket| {
        let objects = bucket.groups.iter().map(|(state, group)| ObjectCount {
            count: group.count,
            state: state.into(),
        });
        BucketSummary {
            name: &bucket.name,
            complete: report.coverage != Coverage::Sample && bucket.is_complete(),
            objects: objects.collect(),
        }
    });

    StoreSummary {
        address: &report.address,
        coverage: match report.coverage {
            Coverage::Sample => "sample",
            Coverage::All => "all",
            Coverage::Interrupted | Coverage::Abandoned(_) => "interrupted",
        },
        kms_endpoints: report.settings.key_server().map(|server| &server.endpoints),
        buckets: buckets.collect(),
    }
}

/// Returns a row for each state of the objects in `bucket`. The rows omit why objects are
/// unreadable or were not checked, because the findings below the table explain that.
fn table_rows(bucket: &BucketScan) -> Vec<[String; 3]> {
    let mut counts: Vec<(String, u64)> = Vec::new();
    for (state, group) in &bucket.groups {
        let text = match state {
            ObjectState::Encrypted(Some(key)) => format!("encrypted with {key}"),
            ObjectState::Encrypted(None) => {
                "encrypted with the store's own choice of key (SSE-S3)".to_owned()
            }
            ObjectState::CustomerKey => "encrypted with a customer's key (SSE-C)".to_owned(),
            ObjectState::Empty => "empty".to_owned(),
            ObjectState::Plain => "plain text".to_owned(),
            ObjectState::Unreadable { .. } => "unreadable".to_owned(),
            ObjectState::NotChecked(_) => "not checked".to_owned(),
        };
        // States that differ only in their cause are adjacent, and share one row.
        match counts.last_mut() {
            Some((last, count)) if *last == text => *count += group.count,
            _ => counts.push((text, group.count)),
        }
    }

    let row = |count: String, text: &str| [bucket.name.clone(), count, text.to_owned()];
    let mut rows = counts
        .iter()
        .map(|(text, count)| row(count.to_string(), text))
        .collect::<Vec<_>>();
    // Add a row for the objects that the scan has not reached, or one that shows an empty bucket.
    if !bucket.is_complete() {
        rows.push(row("unknown".to_owned(), "not checked"));
    } else if rows.is_empty() {
        rows.push(row("0".to_owned(), ""));
    }
    rows
}
