//! Lists the parts of `kes diagnose --store`, each with its result. The command succeeds only if
//! every part has passed or is not applicable, whatever the severity of the findings is.
//!
//! A [`SkippedCheck`] is the reason why something could not be checked, and its [`Obstacle`] is the
//! kind of that reason.

use keswick_diagnosis::{Diagnosis, Finding, Severity};
use serde::Serialize;

use crate::inspection::{Obstacle, SkippedCheck};

/// One part of the check.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Part {
    /// The store responds.
    Connection,
    /// MinIO has a key server, and reaches it.
    KeyServer,
    /// No server of MinIO has logged a start without its configuration or users.
    Log,
    /// MinIO can use its default key, and the keys that the encryption rules of its buckets name.
    KeysInStore,
    /// The cluster has these keys, and all versions of the default key.
    KeysInCluster,
    /// Each bucket has an encryption rule.
    Rules,
    /// The objects are encrypted and readable, and their replication has not failed.
    Objects,
}

const PARTS: [Part; 7] = [
    Part::Connection,
    Part::KeyServer,
    Part::Log,
    Part::KeysInStore,
    Part::KeysInCluster,
    Part::Rules,
    Part::Objects,
];

/// Result of a part, ordered from best to worst. A part with several items, such as buckets, has
/// the worst of their results.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum PartResult {
    NotApplicable,
    Passed,
    NotChecked,
    Failed,
}

/// The result of a part or of one of its items, with the findings that explain it.
pub(crate) struct Outcome {
    result: PartResult,
    findings: Vec<Finding>,
}

impl Outcome {
    fn of(result: PartResult, finding: Option<Finding>) -> Self {
        Self {
            result,
            findings: finding.into_iter().collect(),
        }
    }

    pub(crate) fn passed() -> Self {
        Self::of(PartResult::Passed, None)
    }

    pub(crate) fn not_applicable() -> Self {
        Self::of(PartResult::NotApplicable, None)
    }

    pub(crate) fn failed(finding: Finding) -> Self {
        Self::of(PartResult::Failed, Some(finding))
    }

    /// Reports that `what` was not checked, with the advice for the cause in `gap`.
    pub(crate) fn not_checked(what: &str, gap: &SkippedCheck) -> Self {
        Self::not_checked_because(what, &gap.cause, advice(gap.obstacle))
    }

    /// Reports that `what` was not checked, for a `cause` that has its own `action`.
    pub(crate) fn not_checked_because(what: &str, cause: &str, action: impl Into<String>) -> Self {
        let message = format!("could not check {what}: {cause}");
        let finding = Finding::new(
            Severity::Warning,
            "store_not_checked",
            message,
            action.into(),
        );
        Self::of(PartResult::NotChecked, Some(finding))
    }

    /// Returns the outcome of a part that was not checked, for a cause that another part reports.
    pub(crate) fn blocked() -> Self {
        Self::of(PartResult::NotChecked, None)
    }

    /// Returns the outcome of a part that has failed, for a fault that another part reports.
    pub(crate) fn failed_elsewhere() -> Self {
        Self::of(PartResult::Failed, None)
    }

    /// Adds a finding that doesn't change the result.
    pub(crate) fn with_note(mut self, code: &'static str, message: String, action: &str) -> Self {
        let note = Finding::new(Severity::Note, code, message, action.to_owned());
        self.findings.push(note);
        self
    }

    /// Applies `change` to each finding, to name its bucket, key or objects.
    pub(crate) fn edit_findings(mut self, change: impl Fn(&mut Finding)) -> Self {
        self.findings.iter_mut().for_each(change);
        self
    }

    /// Names `key` in each finding.
    pub(crate) fn with_key(self, key: Option<&str>) -> Self {
        self.edit_findings(|finding| finding.keys.extend(key.map(str::to_owned)))
    }

    /// Combines the outcomes of two items of a part.
    pub(crate) fn and(mut self, other: Self) -> Self {
        self.result = self.result.max(other.result);
        self.findings.extend(other.findings);
        self
    }
}

impl FromIterator<Self> for Outcome {
    fn from_iter<I: IntoIterator<Item = Self>>(items: I) -> Self {
        items.into_iter().fold(Self::not_applicable(), Self::and)
    }
}

/// The result of one part, in the form of the JSON output.
#[derive(Serialize)]
struct Check {
    part: Part,
    result: PartResult,
}

/// The results of all parts, and the verdict that follows from them.
#[derive(Serialize)]
pub(crate) struct Checklist {
    #[serde(flatten)]
    diagnosis: Diagnosis,
    checks: Vec<Check>,
}

impl Checklist {
    /// Calls `check_part` for the outcome of every part.
    pub(crate) fn new(check_part: impl Fn(Part) -> Outcome) -> Self {
        let mut checks = Vec::new();
        let mut findings = Vec::new();
        for part in PARTS {
            let outcome = check_part(part);
            checks.push(Check {
                part,
                result: outcome.result,
            });
            findings.extend(outcome.findings);
        }

        let mut diagnosis = Diagnosis::new(findings);
        // Replace the usual verdict, which follows from the severity of the findings.
        diagnosis.ok = checks
            .iter()
            .all(|check| matches!(check.result, PartResult::NotApplicable | PartResult::Passed));
        Self { diagnosis, checks }
    }

    /// Returns whether the store can use its keys, and the cluster has them without a problem.
    pub(crate) fn have_keys_passed(&self) -> bool {
        self.checks
            .iter()
            .filter(|check| matches!(check.part, Part::KeysInStore | Part::KeysInCluster))
            .all(|check| check.result == PartResult::Passed)
    }

    pub(crate) fn diagnosis(&self) -> &Diagnosis {
        &self.diagnosis
    }
}

/// Returns the next step after `obstacle`.
pub(crate) fn advice(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::Unreachable | Obstacle::NotSent => {
            "check the address of the store, and that it runs"
        }
        Obstacle::Tls => {
            "name the store's authority in AWS_CA_BUNDLE. For an alias whose certificate has \
             another name, as at a forwarded port, set MC_INSECURE=true"
        }
        Obstacle::Overload => "the store is busy: repeat the command with a lower '--parallel'",
        Obstacle::ServerError => {
            "find the error in the log of the store or of its proxy, and repeat the command"
        }
        Obstacle::KeyServer | Obstacle::UnreadableObject => {
            "check that the store's sidecars and the nodes run, with 'kes diagnose', and repeat \
             the command"
        }
        Obstacle::Denied => "give the store's user this right; see 'Rights' in repair/stores.md",
        Obstacle::Credentials => "correct or renew the access key and the session token",
        Obstacle::Signature => {
            "correct the secret key. If it is right, a proxy changes the request: let it pass on \
             the header Host, or use the address of the store itself"
        }
        Obstacle::Clock => "correct the clock of this machine, or that of the store",
        Obstacle::Console => {
            "use the address of MinIO's API port, or let the proxy pass /minio/admin/, \
             /minio/health/ and /minio/kms/ unchanged to that port, and not to the console"
        }
        Obstacle::NotFound => "correct the name of the bucket, or the prefix",
        Obstacle::Tier => "add '--read-tiers'. The tier may charge for each object that is read",
        Obstacle::TierFailure => {
            "check that the store reaches its tier. An archived object must be restored first"
        }
        Obstacle::NoSample => "add '--all-objects', or name a prefix that has objects",
        Obstacle::Name => "read these objects with another client",
        Obstacle::Unexpected => {
            "a proxy may have responded instead of the store: use the address of the store itself"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_that_was_not_checked_fails_the_check_even_without_a_finding() {
        let passes = |log: fn() -> Outcome| {
            let check_part = |part| match part {
                Part::Log => Outcome::passed().and(log()),
                _ => Outcome::passed(),
            };
            Checklist::new(check_part).diagnosis().ok
        };

        assert!(passes(Outcome::not_applicable));
        assert!(!passes(Outcome::blocked));
    }
}
