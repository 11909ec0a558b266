//! Findings that only the overview reports. Most need the list of keys, which the diagnosis doesn't
//! read.

use std::collections::BTreeSet;

use keswick_base::text::lists::first_names;
use keswick_diagnosis::Severity::{Note, Warning};
use keswick_diagnosis::{Finding, Observations, Severity};

use crate::applications::{Application, default_keys_of};
use crate::keys::{Keys, matching};

/// Number of applications that a message names.
const NAMES_MAX: usize = 3;

/// Returns whether `finding` only says that a check is incomplete.
pub(crate) fn is_gap(finding: &Finding) -> bool {
    finding.code == "check_incomplete"
}

/// Reports the servers that write no audit log, or whose log has lost records.
pub(crate) fn about_audit_logs(observations: &Observations<'_>) -> Vec<Finding> {
    let mut off = Finding::new(
        Note,
        "audit_off",
        "writes no audit log, so nothing records who uses a key",
        "set `audit.file.path`; see operate/audit.md",
    );
    let mut incomplete = Finding::new(
        Note,
        "audit_gap",
        "its audit log may lack some requests of the last 24 hours",
        "'kes audit search' names the period; see 'Troubleshooting' in operate/audit.md",
    );

    for (name, report) in &observations.nodes {
        match &report.audit {
            None if report.time.is_some() => off.nodes.insert((*name).to_owned()),
            Some(log) if log.has_recent_gap => incomplete.nodes.insert((*name).to_owned()),
            _ => continue,
        };
    }
    let findings = [off, incomplete].into_iter();
    findings.filter(|one| !one.nodes.is_empty()).collect()
}

pub(crate) fn about_keys(keys: &Keys, applications: &[Application]) -> Vec<Finding> {
    let disabled = keys.names_with(|key| key.disabled);
    let default_keys = default_keys_of(applications);

    // Each rule leaves out the keys that an earlier rule reports.
    let is_reported = |name: &str| default_keys.contains(name);
    let among = |names: &[String], application: &Application| {
        application
            .used_keys()
            .flat_map(|right| matching(names, &right.pattern))
            .filter(|name| !is_reported(name) || (keys.is_removed(name) && keys.exists(name)))
            .cloned()
            .collect::<Vec<_>>()
    };

    [
        of_applications(
            applications,
            |store| unusable_default_key(store, keys).into_iter().collect(),
            Warning,
            "default_key_unusable",
            "or a version of it is disabled, removed or missing, so the object store may not start",
            "enable or restore it before the store restarts; do not create it again; see \
             deploy/minio.md",
        ),
        of_applications(
            applications,
            |store| unused_default_key(store, keys).into_iter().collect(),
            Warning,
            "default_key_unused",
            "has never been used, so the object store may be writing plain text",
            "check the store with 'kes overview --store ALIAS'. If it does not exist, revoke its \
             access",
        ),
        of_applications(
            applications,
            |application| among(&disabled, application),
            Note,
            "key_disabled",
            "is disabled",
            "run 'kes key enable NAME' if its data is still needed",
        ),
        of_applications(
            applications,
            |application| among(&keys.removed, application),
            Note,
            "key_removed",
            "was removed",
            "run 'kes key restore NAME' if its data is still needed; 'kes key ls --deleted' shows \
             the time left",
        ),
        of_applications(
            applications,
            |application| {
                let missing = application.missing_keys.iter();
                missing
                    .filter(|pattern| !is_reported(pattern) && !keys.is_removed(pattern))
                    .cloned()
                    .collect()
            },
            Note,
            "key_missing",
            "does not exist",
            "create the key only if it never existed; otherwise see repair/recovery.md",
        ),
        keys_without_client(keys, applications),
        overdue_rotations(keys),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Returns the default key of `store` if the store could not start with it.
fn unusable_default_key(store: &Application, keys: &Keys) -> Option<String> {
    let name = store.default_key.as_deref()?;
    let is_unusable = if keys.exists(name) {
        keys.get(name)
            .is_some_and(|key| key.disabled || key.has_unusable_version)
    } else {
        // A store that has never run may be about to create its key.
        keys.is_removed(name) || !store.creates_default_key
    };
    is_unusable.then(|| name.to_owned())
}

/// Returns the default key of `store` if it has no use, although MinIO uses it at each start.
fn unused_default_key(store: &Application, keys: &Keys) -> Option<String> {
    let key = keys.get(store.default_key.as_deref()?)?;
    (key.is_never_used && store.is_object_store()).then(|| key.name.to_string())
}

/// Returns one finding about all applications that have `affected_keys`, or `None` if none has. The
/// `statement` completes a sentence about one key.
fn of_applications(
    applications: &[Application],
    affected_keys: impl Fn(&Application) -> Vec<String>,
    severity: Severity,
    code: &'static str,
    statement: &str,
    action: &'static str,
) -> Option<Finding> {
    let mut names = Vec::new();
    let mut keys = BTreeSet::new();
    for application in applications {
        let affected = affected_keys(application);
        if !affected.is_empty() {
            names.push(&*application.name);
            keys.extend(affected);
        }
    }

    let message = match (&Vec::from_iter(&keys)[..], &names[..]) {
        ([key], [name]) => format!("the key {key} of the application {name} {statement}"),
        (_, [name]) => format!("a key of the application {name} {statement}"),
        _ => format!(
            "a key of each of the applications {} {statement}",
            first_names(&names, NAMES_MAX)
        ),
    };
    (!keys.is_empty()).then(|| Finding {
        keys,
        ..Finding::new(severity, code, message, action)
    })
}

/// Reports recently used keys that no application may use. The nodes forget a denied client after
/// an hour, so nothing else shows that a changed grant has locked one out overnight.
fn keys_without_client(keys: &Keys, applications: &[Application]) -> Option<Finding> {
    // Without any application, the admins use the keys. An unread policy may allow any key.
    if applications.iter().all(Application::is_admin)
        || applications.iter().any(|one| one.preset.is_none())
    {
        return None;
    }

    let used = keys.names_with(|key| key.was_used_recently && !key.disabled);
    let with_client = applications.iter().filter(|one| !one.lacks_client);
    let rights = with_client.flat_map(Application::used_keys);
    let patterns = rights.map(|right| &right.pattern).collect::<BTreeSet<_>>();
    let mut keys = used.iter().cloned().collect::<BTreeSet<_>>();
    for name in patterns.iter().flat_map(|pattern| matching(&used, pattern)) {
        keys.remove(name);
    }

    let message = "no application may use a key that was recently in use";
    let action = "unless that is intended, add it to the grant of its application; 'kes audit \
                  search --key NAME' shows who has used it";
    (!keys.is_empty()).then(|| Finding {
        keys,
        ..Finding::new(Note, "key_without_client", message, action)
    })
}

fn overdue_rotations(keys: &Keys) -> Option<Finding> {
    let overdue = keys.names_with(|key| key.rotation_overdue);
    let message = "the scheduled rotation of a key is overdue";
    (!overdue.is_empty()).then(|| Finding {
        keys: overdue.into_iter().collect(),
        ..Finding::new(
            Note,
            "rotation_overdue",
            message,
            "run 'kes key rotate NAME'",
        )
    })
}
