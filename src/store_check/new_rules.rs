//! Gives an encryption rule to the buckets that have none, for `--add-rules`.

use keswick_base::name::KeyName;

use crate::findings;
use crate::inspection::{BucketRule, InspectedStore, Obstacle, SkippedCheck};
use crate::options::{Options, RuleKind};
use crate::report::{RuleAddition, StoreReport};

/// Sets the missing rules, and records the results in `report`.
pub(crate) async fn add(store: &InspectedStore, report: &mut StoreReport, options: &Options<'_>) {
    // With an unusable key, a rule would fail all uploads. With a key that the cluster lacks or
    // could lose, the new objects would be at risk.
    let name = report
        .settings
        .default_key()
        .filter(|_| findings::checklist(report).have_keys_passed())
        .map(str::to_owned);
    let key = name.as_deref().and_then(KeyName::parse);

    let buckets: Vec<_> = report
        .settings
        .rules
        .iter()
        .filter(|(_, rule)| **rule == Ok(BucketRule::None))
        .map(|(bucket, _)| bucket.clone())
        .collect();

    for bucket in buckets {
        let is_replicated = match key {
            Some(_) if !options.adds_rules_to_replicated => store.is_replicated(&bucket).await,
            _ => Ok(false),
        };
        let addition = match (key, is_replicated) {
            (None, _) => RuleAddition::KeysNotPassed,
            // The replication would stop if its target lacks a key of the same name. Site
            // replication copies the rule, and a site without a key server then refuses uploads.
            (_, Ok(true)) => RuleAddition::Replicated,
            (_, Err(gap)) => RuleAddition::ReplicationUnknown(gap),
            (Some(key), Ok(false)) => {
                let kind = options.rule.unwrap_or_else(|| report.fitting_rule(&bucket));
                match set_if_missing(store, &bucket, (kind == RuleKind::Kms).then_some(key)).await {
                    Ok(rule) => {
                        report.settings.rules.insert(bucket.clone(), Ok(rule));
                        RuleAddition::Done
                    }
                    Err(gap) => RuleAddition::Failed(gap),
                }
            }
        };
        report.rule_additions.insert(bucket, addition);
    }
}

/// Sets the rule with `key` unless `bucket` has a rule, and returns the rule that it has now.
async fn set_if_missing(
    store: &InspectedStore,
    bucket: &str,
    key: Option<KeyName<'_>>,
) -> Result<BucketRule, SkippedCheck> {
    // S3 has no conditional request for this, so read the rule again directly before the change.
    if store.rule(bucket).await? == BucketRule::None {
        store.set_rule(bucket, key).await?;
    }

    match store.rule(bucket).await? {
        BucketRule::None => Err(SkippedCheck::new(
            Obstacle::Unexpected,
            "the store has not kept the rule",
        )),
        rule => Ok(rule),
    }
}
