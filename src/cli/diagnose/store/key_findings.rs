//! The rules for the default key of a store, and for the keys of its buckets.

use keswick_client::ClientError;
use keswick_diagnosis::Finding;
use keswick_diagnosis::Severity::{Critical, Warning};
use keswick_providers::aws::inspection::KmsStatus;
use keswick_wire::key::{KeyDescription, KeyState, KeyVersionDescription};

use super::checklist::Outcome;
use super::keys::{ClusterKey, addition_of_removed_key, repair_of_version};
use super::report::StoreReport;

/// Judges whether MinIO can use each key.
pub(super) fn in_store(report: &StoreReport) -> Outcome {
    let settings = &report.settings;
    match settings.kms {
        Ok(KmsStatus::OtherStore | KmsStatus::NotConfigured) => return Outcome::not_applicable(),
        Ok(KmsStatus::Configured(_)) if !settings.is_kms_down() => {}
        _ => return Outcome::blocked(),
    }

    for_each_key(report, |name, purpose| {
        match settings.key_problems.get(name) {
            Some(Ok(None)) => Outcome::passed(),
            Some(Ok(Some(problem))) => unusable(
                report,
                name,
                format!("MinIO cannot use {purpose}: {problem}"),
            ),
            Some(Err(gap)) => Outcome::not_checked(&format!("that MinIO can use {purpose}"), gap),
            None => Outcome::blocked(),
        }
    })
}

/// Judges whether the cluster has each key.
pub(super) fn in_cluster(report: &StoreReport) -> Outcome {
    for_each_key(report, |name, purpose| {
        let Some(in_cluster) = report.cluster_keys.get(name) else {
            return Outcome::blocked();
        };
        match &in_cluster.current {
            Ok(Some(key)) if report.settings.default_key() == Some(name) => {
                state(report, key, purpose)
                    .and(replacement(name, in_cluster))
                    .and(default_key(report, key))
            }
            Ok(Some(key)) => state(report, key, purpose).and(retired_versions(key, purpose)),
            Ok(None) => missing(report, name, purpose, in_cluster),
            Err(error) => Outcome::not_checked_because(
                &format!("that this cluster has {purpose}"),
                &error.to_string(),
                match error {
                    ClientError::Api { status: 403, .. } => {
                        "load the admin's variables; see 'Rights' in repair/stores.md"
                    }
                    _ => "check KES_SERVER, and run 'kes diagnose' without '--store'",
                },
            ),
        }
    })
}

/// Combines the outcomes of `judge`, which gets the name and the purpose of each key.
fn for_each_key(report: &StoreReport, judge: impl Fn(&str, &str) -> Outcome) -> Outcome {
    let keys = report.settings.keys().into_iter();
    let unknown = report
        .settings
        .may_have_unknown_keys()
        .then(Outcome::blocked);
    keys.map(|(name, purpose)| judge(name, &purpose).about_key(Some(name)))
        .chain(unknown)
        .collect()
}

fn unusable(report: &StoreReport, name: &str, message: String) -> Outcome {
    let repair = report
        .cluster_keys
        .get(name)
        .and_then(|key| key.repair_of_key(name));
    let action = repair.unwrap_or_else(|| {
        "run 'kes diagnose'. If it shows a denial, add the key to '--keys' of 'kes access grant', \
         and restart the store"
            .to_owned()
    });
    Outcome::failed(Finding::new(
        Critical,
        "store_key_unusable",
        message,
        action,
    ))
}

fn missing(report: &StoreReport, name: &str, purpose: &str, in_cluster: &ClusterKey) -> Outcome {
    let is_static = report
        .settings
        .key_server()
        .is_some_and(|server| server.is_static);
    let action = match report.settings.key_problems.get(name) {
        Some(Ok(None)) if is_static => "this is MinIO's static key: import it before MinIO \
                                        connects to the cluster; see deploy/from-static-key.md"
            .to_owned(),
        Some(Ok(None)) => {
            "the store uses another key server: check its address, and KES_SERVER".to_owned()
        }
        _ => in_cluster.repair_of_key(name).unwrap_or_default(),
    };
    let message = format!("this cluster lacks {purpose}");
    Outcome::failed(Finding::new(Critical, "store_key_missing", message, action))
}

/// Judges whether `key` is enabled.
fn state(report: &StoreReport, key: &KeyDescription, purpose: &str) -> Outcome {
    let in_store = report.settings.key_problems.get(&key.name);
    let is_reported = matches!(in_store, Some(Ok(Some(_)))) && !report.settings.is_kms_down();

    match key.state {
        KeyState::Disabled if is_reported => Outcome::failed_elsewhere(),
        KeyState::Disabled => unusable(report, &key.name, format!("{purpose} is disabled")),
        _ => Outcome::passed(),
    }
}

/// Judges whether the default key has taken the name of a removed key. MinIO creates a missing
/// default key at its start.
fn replacement(name: &str, in_cluster: &ClusterKey) -> Outcome {
    if !in_cluster.is_recreated {
        return Outcome::passed();
    }
    let message = "the default key has replaced a removed key of the same name, which MinIO may \
                   need for its users, settings and objects";
    let action = addition_of_removed_key(name);
    Outcome::failed(Finding::new(Warning, "store_key_replaced", message, action))
}

/// Judges the protection and the versions of MinIO's default key.
fn default_key(report: &StoreReport, key: &KeyDescription) -> Outcome {
    let name = &key.name;
    let unprotected = (report.can_protect_keys && !key.deletion_protected).then(|| {
        let message = "the default key is not protected against removal";
        let action = format!("run 'kes key edit --deletion-allowed false {name}'");
        Outcome::failed(Finding::new(
            Warning,
            "store_key_unprotected",
            message,
            action,
        ))
    });

    let unusable = key
        .versions
        .iter()
        .filter(|version| is_retired(version))
        .map(|version| {
            let message = format!(
                "version {} of the default key is {}: MinIO may need it at its next start, for its \
                 users, settings, tiers and replication",
                version.version,
                version.state.name()
            );
            let action = repair_of_version(name, version).unwrap_or_default();
            Outcome::failed(Finding::new(
                Critical,
                "store_key_unusable",
                message,
                action,
            ))
        });

    let erased = numbers(key, |version| version.state == KeyState::Erased).map(|numbers| {
        Outcome::passed().with_note(
            "store_key_retired",
            format!("the default key has erased versions: {numbers}"),
            "check after MinIO's next restart that its users, tiers and replication work",
        )
    });
    unprotected
        .into_iter()
        .chain(unusable)
        .chain(erased)
        .collect()
}

/// Notes the versions of a bucket's key that can still be brought back.
fn retired_versions(key: &KeyDescription, purpose: &str) -> Outcome {
    let Some(numbers) = numbers(key, is_retired) else {
        return Outcome::passed();
    };
    Outcome::passed().with_note(
        "store_key_retired",
        format!("{purpose} has disabled or removed versions: {numbers}"),
        "objects that were not listed or not read may need them, so watch 'kes diagnose' for \
         refused requests; see 'Retire an old version' in use/keys.md",
    )
}

fn is_retired(version: &KeyVersionDescription) -> bool {
    matches!(version.state, KeyState::Disabled | KeyState::Removed)
}

/// Lists the versions of `key` that `is_wanted` accepts. Returns `None` if there is none.
fn numbers(key: &KeyDescription, is_wanted: fn(&KeyVersionDescription) -> bool) -> Option<String> {
    let numbers: Vec<_> = key
        .versions
        .iter()
        .filter(|version| is_wanted(version))
        .map(|version| version.version.to_string())
        .collect();
    (!numbers.is_empty()).then(|| numbers.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_default_key_is_reported_without_the_log() {
        let mut report = StoreReport::of_sound_minio();
        assert!(report.problems().is_empty());

        let key = report.cluster_keys.get_mut("minio-default").unwrap();
        key.is_recreated = true;
        assert_eq!(report.problems()[0].code, "store_key_replaced");
    }
}
