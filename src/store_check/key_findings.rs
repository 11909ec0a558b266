//! Checks a store's default key and the keys of its buckets: that the store can use them, and that
//! the cluster has them.
//!
//! The *purpose* of a key is its description in messages, such as "the default key". An outcome is
//! *blocked* if the check could not be made, for a cause that another check reports.

use keswick_client::ClientError;
use keswick_diagnosis::Finding;
use keswick_diagnosis::Severity::{Critical, Warning};
use keswick_wire::key::{KeyDescription, KeyState, KeyVersionDescription};

use crate::checklist::Outcome;
use crate::inspection::KmsStatus;
use crate::keys::{ClusterKey, addition_of_removed_key, repair_of_version};
use crate::report::StoreReport;
use crate::settings::KeyTest;

/// Checks whether MinIO can use each key.
pub(crate) fn check_store_can_use_keys(report: &StoreReport) -> Outcome {
    let settings = &report.settings;
    match settings.kms {
        Ok(KmsStatus::OtherStore | KmsStatus::NotConfigured) => return Outcome::not_applicable(),
        Ok(KmsStatus::Configured(_)) if !settings.is_kms_down() => {}
        // MinIO's key server is down or its status is unknown, so the tests say nothing about the
        // keys.
        _ => return Outcome::blocked(),
    }

    check_each_key(report, |name, purpose| match settings.key_tests.get(name) {
        Some(KeyTest::Usable) => Outcome::passed(),
        Some(KeyTest::Unusable(problem)) => unusable_key_failure(
            report,
            name,
            format!("MinIO cannot use {purpose}: {problem}"),
        ),
        Some(KeyTest::NotChecked(gap)) => {
            Outcome::not_checked(&format!("that MinIO can use {purpose}"), gap)
        }
        None => Outcome::blocked(),
    })
}

/// Checks whether the cluster has each key.
pub(crate) fn check_cluster_has_keys(report: &StoreReport) -> Outcome {
    check_each_key(report, |name, purpose| {
        let Some(cluster_key) = report.cluster_keys.get(name) else {
            return Outcome::blocked();
        };
        let is_default_key = report.settings.default_key() == Some(name);
        match &cluster_key.current {
            Ok(Some(key)) if is_default_key => check_enabled(report, key, purpose)
                .and(check_not_recreated(name, cluster_key))
                .and(check_default_key(report, key)),
            Ok(Some(key)) => {
                check_enabled(report, key, purpose).and(note_retired_versions(key, purpose))
            }
            Ok(None) => missing_key_failure(report, name, purpose, cluster_key),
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

/// Combines the outcomes of `check_key`, which gets the name and the purpose of each key. Adds a
/// blocked outcome if some settings were unreadable, because they may name further keys.
fn check_each_key(report: &StoreReport, check_key: impl Fn(&str, &str) -> Outcome) -> Outcome {
    let keys = report.settings.keys().into_iter();
    let unknown_keys_outcome = report
        .settings
        .may_have_unknown_keys()
        .then(Outcome::blocked);
    keys.map(|(name, purpose)| check_key(name, &purpose).with_key(Some(name)))
        .chain(unknown_keys_outcome)
        .collect()
}

fn unusable_key_failure(report: &StoreReport, name: &str, message: String) -> Outcome {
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

/// Returns the finding for a key that the store's settings name, but that the cluster lacks.
fn missing_key_failure(
    report: &StoreReport,
    name: &str,
    purpose: &str,
    cluster_key: &ClusterKey,
) -> Outcome {
    // If MinIO can use the key anyway, it has another source: a static key, or another key server.
    let is_static = report
        .settings
        .key_server()
        .is_some_and(|server| server.is_static);
    let action = match report.settings.key_tests.get(name) {
        Some(KeyTest::Usable) if is_static => "this is MinIO's static key: import it before MinIO \
                                        connects to the cluster; see deploy/from-static-key.md"
            .to_owned(),
        Some(KeyTest::Usable) => {
            "the store uses another key server: check its address, and KES_SERVER".to_owned()
        }
        _ => cluster_key.repair_of_key(name).unwrap_or_default(),
    };
    let message = format!("this cluster lacks {purpose}");
    Outcome::failed(Finding::new(Critical, "store_key_missing", message, action))
}

/// Checks whether `key` is enabled.
fn check_enabled(report: &StoreReport, key: &KeyDescription, purpose: &str) -> Outcome {
    let test = report.settings.key_tests.get(&key.name);
    // Whether `check_store_can_use_keys` has a finding for this key already.
    let is_reported = matches!(test, Some(KeyTest::Unusable(_))) && !report.settings.is_kms_down();

    match key.state {
        KeyState::Disabled if is_reported => Outcome::failed_elsewhere(),
        KeyState::Disabled => {
            unusable_key_failure(report, &key.name, format!("{purpose} is disabled"))
        }
        _ => Outcome::passed(),
    }
}

/// Checks whether the default key has taken the name of a removed key. That happens if MinIO starts
/// after the removal, because it then creates a new key with the same name.
fn check_not_recreated(name: &str, cluster_key: &ClusterKey) -> Outcome {
    if !cluster_key.is_recreated {
        return Outcome::passed();
    }
    let message = "the default key has replaced a removed key of the same name, which MinIO may \
                   need for its users, settings and objects";
    let action = addition_of_removed_key(name);
    Outcome::failed(Finding::new(Warning, "store_key_replaced", message, action))
}

/// Checks the protection and the versions of MinIO's default key.
fn check_default_key(report: &StoreReport, key: &KeyDescription) -> Outcome {
    let name = &key.name;
    let protection_failure = (report.can_protect_keys && !key.deletion_protected).then(|| {
        let message = "the default key is not protected against removal";
        let action = format!("run 'kes key edit --deletion-allowed false {name}'");
        Outcome::failed(Finding::new(
            Warning,
            "store_key_unprotected",
            message,
            action,
        ))
    });

    let version_failures = key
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

    let erasure_note =
        version_numbers(key, |version| version.state == KeyState::Erased).map(|numbers| {
            Outcome::passed().with_note(
                "store_key_retired",
                format!("the default key has erased versions: {numbers}"),
                "check after MinIO's next restart that its users, tiers and replication work",
            )
        });
    protection_failure
        .into_iter()
        .chain(version_failures)
        .chain(erasure_note)
        .collect()
}

/// Adds a note if a bucket's key has disabled or removed versions. This is no failure, because it
/// is unknown whether an object needs them.
fn note_retired_versions(key: &KeyDescription, purpose: &str) -> Outcome {
    let Some(numbers) = version_numbers(key, is_retired) else {
        return Outcome::passed();
    };
    Outcome::passed().with_note(
        "store_key_retired",
        format!("{purpose} has disabled or removed versions: {numbers}"),
        "objects that were not listed or not read may need them, so watch 'kes diagnose' for \
         refused requests; see 'Retire an old version' in use/keys.md",
    )
}

/// Returns whether `version` is unusable, but can be enabled or restored. An erased version can't.
fn is_retired(version: &KeyVersionDescription) -> bool {
    matches!(version.state, KeyState::Disabled | KeyState::Removed)
}

/// Lists the versions of `key` that `is_wanted` accepts. Returns `None` if there is none.
fn version_numbers(
    key: &KeyDescription,
    is_wanted: fn(&KeyVersionDescription) -> bool,
) -> Option<String> {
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
        let mut report = StoreReport::of_healthy_minio();
        assert!(report.problems().is_empty());

        let key = report.cluster_keys.get_mut("minio-default").unwrap();
        key.is_recreated = true;
        assert_eq!(report.problems()[0].code, "store_key_replaced");
    }
}
