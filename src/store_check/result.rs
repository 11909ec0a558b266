//! The result of a check, as a table and as JSON.

use std::collections::BTreeMap;

use keswick_base::os::files::FileError;
use keswick_diagnosis::{CheckedStore, Diagnosis, Finding};
use serde::Serialize;

use crate::checklist::Checklist;
use crate::counts::{BucketScan, StateFields};
use crate::inspection::ObjectState;
use crate::journal::Journal;
use crate::report::{Coverage, StoreReport};
use crate::settings::StoreSettings;

/// The result of a check.
pub struct CheckResult {
    pub(crate) checklist: Checklist,
    /// What is known about the store, or `None` if it has not responded.
    pub(crate) report: Option<StoreReport>,
    /// The file of `--resume`, if its scan has ended.
    pub(crate) finished_journal: Option<Journal>,
}

impl CheckResult {
    /// Returns the findings and the verdict.
    pub fn diagnosis(&self) -> &Diagnosis {
        self.checklist.diagnosis()
    }

    /// Returns the result for an overview, in which the store has this `name`. The notes that every
    /// working store has become routine.
    pub fn for_overview(&self, name: &str) -> CheckedStore {
        const USUAL_NOTES: [&str; 4] = [
            "store_kms",
            "store_coverage",
            "store_not_minio",
            "plain_objects",
        ];

        let settings = self.report.as_ref().map(|report| &report.settings);
        let server = settings.and_then(StoreSettings::key_server);
        let has_static_key = server.is_some_and(|server| server.is_static);
        let findings = self.diagnosis().findings.iter().map(|finding| {
            let finding = Finding {
                store: Some(name.to_owned()),
                ..finding.clone()
            };
            let names_static_key = has_static_key && finding.code == "store_kms";
            if USUAL_NOTES.contains(&finding.code) && !names_static_key {
                finding.routine()
            } else {
                finding
            }
        });

        CheckedStore {
            name: name.to_owned(),
            ok: self.diagnosis().ok,
            default_key: server.map(|server| server.default_key.clone()),
            findings: findings.collect(),
        }
    }

    /// Returns the result in the form of the JSON output.
    pub fn as_json(&self) -> impl Serialize {
        StoreDiagnosis {
            checklist: &self.checklist,
            store: self.report.as_ref().map(summary),
        }
    }

    /// Returns rows with a bucket, a number of objects and their state. Returns `None` if the store
    /// has not responded.
    pub fn object_counts(&self) -> Option<impl Iterator<Item = [String; 3]>> {
        Some(self.report.as_ref()?.buckets.iter().flat_map(table_rows))
    }

    /// Deletes the file of `--resume` if its scan has ended. Call it after the result is printed.
    ///
    /// # Errors
    ///
    /// [`FileError`] if the file cannot be deleted.
    pub fn remove_progress(&mut self) -> Result<(), FileError> {
        self.finished_journal.take().map_or(Ok(()), Journal::remove)
    }
}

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
