//! Checks the encryption rules of the buckets and the state of their objects, and reports how much
//! of the store was read.
//!
//! A bucket's *encryption rule* makes the store encrypt new objects even if the client doesn't ask
//! for it.

use keswick_base::os::system;
use keswick_diagnosis::Finding;
use keswick_diagnosis::Severity::{Critical, Warning};

use crate::checklist::{Outcome, advice};
use crate::counts::{BucketScan, ObjectGroup};
use crate::inspection::{BucketRule, KmsStatus, ObjectState, Obstacle, SkippedCheck};
use crate::keys::STATIC_KEY_ADVICE;
use crate::options::RuleKind;
use crate::report::{Coverage, RuleAddition, StoreReport};

/// Advice for unreadable objects whose cause is unknown.
const FIND_CAUSE: &str = "run 'kes diagnose', which shows the requests that the cluster refuses. \
                          Bring back a lost key or version with 'kes cluster snapshot merge'; see \
                          'Unreadable objects' in repair/stores.md";

/// Checks whether each bucket has an encryption rule.
pub(crate) fn check_rules(report: &StoreReport) -> Outcome {
    if let Some(gap) = &report.settings.bucket_gap {
        return Outcome::not_checked("any bucket", gap);
    }

    report
        .settings
        .rules
        .iter()
        .map(|(bucket, rule)| {
            let outcome = match rule {
                Ok(BucketRule::DefaultKey) => existing_rule(report, bucket, "sse-s3"),
                Ok(BucketRule::Key(key)) => {
                    existing_rule(report, bucket, &format!("sse-kms {key}"))
                }
                Ok(BucketRule::None) => missing_rule_failure(report, bucket),
                Err(gap) => Outcome::not_checked("the encryption rule", gap),
            };
            with_bucket(bucket, outcome)
        })
        .collect()
}

/// Passes a `bucket` that has this `rule`, with a note if the rule is new.
fn existing_rule(report: &StoreReport, bucket: &str, rule: &str) -> Outcome {
    match report.rule_additions.get(bucket) {
        None => Outcome::passed(),
        Some(_) => {
            let message = format!("the bucket now has the encryption rule '{rule}'");
            Outcome::passed().with_note("bucket_rule_added", message, "")
        }
    }
}

/// Returns the failure for a `bucket` without an encryption rule.
fn missing_rule_failure(report: &StoreReport, bucket: &str) -> Outcome {
    let mut message = "the bucket has no encryption rule, so it can get plain text".to_owned();
    let mut action = rule_advice(report, bucket);
    match report.rule_additions.get(bucket) {
        None | Some(RuleAddition::Done) => {}
        Some(RuleAddition::Replicated) => {
            message += ". None was added, because the bucket is replicated";
            action = "give each other site a key server with a key of the same name, or its \
                      uploads fail. Then repeat the command with '--yes'"
                .to_owned();
        }
        Some(RuleAddition::ReplicationUnknown(gap)) => {
            message += &format!(
                ". None was added, because its replication is unknown: {}",
                gap.cause
            );
            action = format!(
                "{}. If it is not replicated, add '--yes'",
                advice(gap.obstacle)
            );
        }
        Some(RuleAddition::KeysNotPassed) if report.settings.kms == Ok(KmsStatus::OtherStore) => {
            message += ". None was added, because only MinIO names its default key";
        }
        Some(RuleAddition::KeysNotPassed) => {
            message += ". None was added, because the checks of the keys have not passed";
            action = "repair the other problems, and repeat the command".to_owned();
        }
        Some(RuleAddition::Failed(gap)) => {
            message += &format!(". Adding one has failed: {}", gap.cause);
            action = advice(gap.obstacle).to_owned();
        }
    }
    Outcome::failed(Finding::new(
        Warning,
        "bucket_without_rule",
        message,
        action,
    ))
}

/// Returns how to give `bucket` an encryption rule.
fn rule_advice(report: &StoreReport, bucket: &str) -> String {
    let target = format!("{}/{bucket}", report.scope.alias);
    let target = system::SHELL.word(&target);
    let (caveat, rule, mc_key) = match report.fitting_rule(bucket) {
        RuleKind::S3 => ("", "sse-s3", ""),
        RuleKind::Kms => {
            let caveat = " Clients that compare ETags with MD5 sums need 'sse-s3' instead.";
            (caveat, "sse-kms", " KEY")
        }
    };

    let command = match report.settings.default_key() {
        Some(_) => format!("kes diagnose --store {target} --add-rules --rule {rule}"),
        None => format!("mc encrypt set {rule}{mc_key} {target}"),
    };
    format!(
        "if the bucket is replicated, its target first needs a key of the same name, or the \
         replication stops.{caveat} Then run: {command}"
    )
}

/// Checks the objects of all buckets.
pub(crate) fn check_objects(report: &StoreReport) -> Outcome {
    let buckets = report.buckets.iter().map(|bucket| {
        let outcome = check_listing(report, bucket).and(check_read_objects(report, bucket));
        with_bucket(&bucket.name, outcome)
    });
    // If the buckets could not be listed, their objects were not checked. `check_rules` reports
    // why.
    let unlisted_buckets = report
        .settings
        .bucket_gap
        .as_ref()
        .map(|_| Outcome::blocked());
    buckets
        .chain(unlisted_buckets)
        .chain([check_coverage(report)])
        .collect()
}

/// Checks whether the listing of `bucket` was complete.
fn check_listing(report: &StoreReport, bucket: &BucketScan) -> Outcome {
    let subject = match bucket.object_count() {
        0 => "the objects".to_owned(),
        count => format!("the objects after the first {count}"),
    };

    match &bucket.gap {
        Some(gap) if gap.obstacle == Obstacle::UnreadableObject => {
            let message = format!("an unreadable object hides {subject}: {}", gap.cause);
            unreadable_failure(report, None, message)
        }
        Some(gap) => Outcome::not_checked(&subject, gap),
        // The whole scan has stopped early, which `check_coverage` reports.
        None if !bucket.has_ended => Outcome::blocked(),
        // A mistyped prefix must not pass.
        None if bucket.object_count() == 0 && !report.scope.prefix.is_empty() => {
            let gap = SkippedCheck::new(Obstacle::NotFound, "none was found with this prefix");
            Outcome::not_checked("any object", &gap)
        }
        None => Outcome::passed(),
    }
}

/// Checks the objects of `bucket` that were read.
fn check_read_objects(report: &StoreReport, bucket: &BucketScan) -> Outcome {
    let total = counted(bucket.object_count(), "object");
    let describe_share = |group: &ObjectGroup| match report.coverage {
        Coverage::Sample => format!("{} of a sample of {total}", group.count),
        _ => format!("{} of {total}", group.count),
    };

    let states = bucket.groups.iter().map(|(state, group)| {
        let outcome = match state {
            ObjectState::Plain => return check_plain_objects(bucket, describe_share),
            ObjectState::Unreadable { key, cause } => {
                let message = format!("cannot read {}: {cause}", describe_share(group));
                unreadable_failure(report, key.as_deref(), message)
            }
            ObjectState::NotChecked(gap) => Outcome::not_checked(&describe_share(group), gap),
            ObjectState::Encrypted(_) | ObjectState::CustomerKey | ObjectState::Empty => {
                Outcome::passed()
            }
        };
        with_examples(group, outcome)
    });

    let unreplicated = (bucket.unreplicated.count > 0).then(|| {
        let message = format!(
            "replication has failed for {}",
            describe_share(&bucket.unreplicated)
        );
        let action = "check that the target runs, and has a key server with a key of the same \
                      name; see 'Before you turn on encryption' in deploy/minio.md";
        let finding = Finding::new(Warning, "replication_failed", message, action);
        with_examples(&bucket.unreplicated, Outcome::failed(finding))
    });
    states.chain(unreplicated).collect()
}

/// Reports the plain objects of `bucket`. Those from before the first use of the default key show
/// no fault, and may have to stay as they are.
fn check_plain_objects(
    bucket: &BucketScan,
    describe_share: impl Fn(&ObjectGroup) -> String,
) -> Outcome {
    let action = "copy them onto themselves, or to a new bucket if this one has an object lock; \
                  see 'Encrypt old objects' in deploy/minio.md";
    let message = |group| format!("plain text in {}", describe_share(group));
    let BucketScan {
        new_plain,
        old_plain,
        ..
    } = bucket;

    let failure = (new_plain.count > 0).then(|| {
        let finding = Finding::new(Critical, "plain_objects", message(new_plain), action);
        with_examples(new_plain, Outcome::failed(finding))
    });
    let note = (old_plain.count > 0).then(|| {
        let message = format!(
            "{}, from before MinIO had the default key",
            message(old_plain)
        );
        with_examples(
            old_plain,
            Outcome::passed().with_note("plain_objects", message, action),
        )
    });
    failure.into_iter().chain(note).collect()
}

/// Returns the failure for unreadable objects, with advice on repairing their `key`. If the key is
/// unknown, the advice assumes the store's default key.
fn unreadable_failure(report: &StoreReport, key: Option<&str>, message: String) -> Outcome {
    let action = match report.settings.kms {
        Ok(KmsStatus::NotConfigured) => {
            Some("give MinIO its key server again, or its static key".to_owned())
        }
        _ if report.settings.is_kms_down() => {
            Some("let MinIO reach its key server again, and repeat the command".to_owned())
        }
        _ => report.repair_of_objects(key.or(report.settings.default_key())),
    };
    let action = action.unwrap_or_else(|| format!("{FIND_CAUSE}. {STATIC_KEY_ADVICE}"));
    Outcome::failed(Finding::new(
        Critical,
        "unreadable_objects",
        message,
        action,
    ))
    .with_key(key)
}

/// Names the store, and says which of its objects were read.
fn check_coverage(report: &StoreReport) -> Outcome {
    let objects = counted(
        report.buckets.iter().map(BucketScan::object_count).sum(),
        "object",
    );
    let buckets = counted(report.buckets.len() as u64, "bucket");
    let totals = format!("{objects} in {buckets} at {}", report.address);

    let finished_buckets = report.buckets.iter().filter(|bucket| bucket.has_ended);
    let rest = format!(
        "the rest, after {objects} and {} of {buckets}",
        finished_buckets.count()
    );
    let resume_advice = if report.is_resumable {
        "repeat the command to continue"
    } else {
        "repeat the command with '--resume FILE', so that a stopped scan can continue"
    };
    // `not_applicable` is the neutral outcome: a scan that was not stopped adds only the note
    // below.
    let stop_outcome = match &report.coverage {
        Coverage::Sample | Coverage::All => Outcome::not_applicable(),
        Coverage::Interrupted => Outcome::not_checked_because(&rest, "interrupted", resume_advice),
        Coverage::Abandoned(gap) => {
            let action = format!("{}; {resume_advice}", advice(gap.obstacle));
            Outcome::not_checked_because(&rest, &gap.cause, action)
        }
    };

    let outcome = match report.coverage {
        Coverage::Sample => stop_outcome.with_note(
            "store_coverage",
            format!("checked only a sample: {totals}"),
            "add '--all-objects' to read every version of every object",
        ),
        _ => stop_outcome.with_note(
            "store_coverage",
            format!("found {totals}, counting each version"),
            "check that no bucket is missing: a store lists only what the credentials may see",
        ),
    };
    match &report.continued_from {
        Some(time) => outcome.with_note(
            "store_scan_continued",
            format!("continued a scan that began at {time}, with its counts and findings"),
            "scan again if you have restored, repaired or retired anything since then",
        ),
        None => outcome,
    }
}

fn with_bucket(name: &str, outcome: Outcome) -> Outcome {
    outcome.edit_findings(|finding| finding.bucket = Some(name.to_owned()))
}

fn with_examples(group: &ObjectGroup, outcome: Outcome) -> Outcome {
    outcome.edit_findings(|finding| finding.objects.clone_from(&group.examples))
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use keswick_base::clock::Timestamp;

    use super::*;
    use crate::counts::Problem;

    #[test]
    fn only_a_plain_object_from_before_the_default_key_passes() {
        let key = Timestamp::parse_rfc3339("2026-06-01T00:00:00Z");
        let (old, new) = ("2026-05-31T23:59:59.999Z", "2026-06-01T00:00:00.000Z");
        let critical_objects = |uploads: &[&str], first_use| {
            let mut bucket = BucketScan {
                has_ended: true,
                ..BucketScan::default()
            };
            for &time in uploads {
                let problem = Problem {
                    name: time.to_owned(),
                    version: None,
                    modified: time.to_owned(),
                    reading: ObjectState::Plain.into(),
                };
                bucket.add_problem(&problem, first_use);
            }
            let mut report = StoreReport::of_healthy_minio();
            report.buckets.push(bucket);
            let objects = report
                .problems()
                .into_iter()
                .flat_map(|finding| finding.objects);
            objects.map(|object| object.name).collect::<Vec<_>>()
        };

        assert!(critical_objects(&[old], key).is_empty());
        assert_eq!(critical_objects(&[old, new, ""], key), [new, ""]);
        assert_eq!(critical_objects(&[old], None), [old]);
    }

    #[test]
    fn the_advised_rule_keeps_the_etags_of_a_bucket_with_sse_s3() {
        let advice = |key: Option<&str>| {
            let mut bucket = BucketScan {
                name: "data".to_owned(),
                has_ended: true,
                ..BucketScan::default()
            };
            bucket.add_healthy(&ObjectState::Encrypted(key.map(str::to_owned)), 1);
            let mut report = StoreReport::of_healthy_minio();
            let rules = &mut report.settings.rules;
            rules.insert(bucket.name.clone(), Ok(BucketRule::None));
            report.buckets.push(bucket);
            report.problems().remove(0).action
        };

        assert!(advice(None).ends_with("store/data --add-rules --rule sse-s3"));
        let for_kms = advice(Some("key"));
        assert!(for_kms.contains("ETags") && for_kms.ends_with("--rule sse-kms"));
    }
}
