//! Describes for the operator how the cluster differs from a node's
//! [former data](keswick_wire::diagnosis::FormerData).

use keswick_base::stored_name::StoredName;
use keswick_base::text::lists;

use super::{Difference, KeyDifference, KeyProperty, KeyVersionStatus, Rules, Sides};

/// Maximum number of differences that are described for one file.
const DIFFERENCES_MAX: usize = 200;

/// Maximum number of characters of a value in the description of a difference.
const VALUE_CHARS_MAX: usize = 300;

/// Returns a line for each difference. A long list ends with the number of omitted differences.
pub(super) fn describe_all(differences: &[Difference<'_>]) -> Vec<String> {
    let mut lines: Vec<String> = differences
        .iter()
        .take(DIFFERENCES_MAX)
        .map(describe)
        .collect();
    lines.extend(lists::rest(lines.len(), differences.len()));
    lines
}

fn describe(difference: &Difference<'_>) -> String {
    match difference {
        Difference::Identity(identity, policies) => {
            let values = describe_sides(policies, |policy| match policy {
                Some(policy) => format!("has the policy {policy}"),
                None => "absent".to_owned(),
            });
            format!("identity {identity}: {values}")
        }
        Difference::Policy(name, rules) => {
            let values = describe_sides(rules, |rules| match rules {
                Some(Rules { allow, deny }) => format!("allows {allow:?} and denies {deny:?}"),
                None => "absent".to_owned(),
            });
            format!("policy {name}: {values}")
        }
        Difference::Key(name, difference) => describe_key(name, difference),
    }
}

/// Describes a difference of the key or the secret with the stored `name`.
fn describe_key(name: &str, difference: &KeyDifference) -> String {
    let subject = match StoredName::decode(name) {
        StoredName::Key(name) => format!("key {name}"),
        StoredName::Secret(path) => format!("KV secret {path}"),
    };

    match difference {
        KeyDifference::Conflict => format!("{subject}: conflicts with the cluster"),
        KeyDifference::RemovedInCluster => {
            format!("{subject}: in use in the old data, removed in the cluster")
        }
        KeyDifference::VersionsRemovedInCluster => {
            format!("{subject}: the old data has versions that the cluster has removed")
        }
        KeyDifference::RemovedInOldData => {
            format!("{subject}: removed in the old data, in use in the cluster")
        }
        KeyDifference::Property(sides) => {
            let subject = property_subject(&subject, &sides.old);
            format!("{subject}: {}", describe_sides(sides, property_value))
        }
    }
}

fn describe_sides<T>(sides: &Sides<T>, describe_value: impl Fn(&T) -> String) -> String {
    let old = describe_value(&sides.old);
    let cluster = describe_value(&sides.cluster);
    format!("{old:.VALUE_CHARS_MAX$} in the old data, {cluster:.VALUE_CHARS_MAX$} in the cluster")
}

/// Returns the start of the line about `property`. `key` is the description of the key or the
/// secret, such as `key NAME`.
fn property_subject(key: &str, property: &KeyProperty) -> String {
    match property {
        KeyProperty::IsDisabled(_) => key.to_owned(),
        KeyProperty::Aliases(_) => format!("{key}, aliases"),
        KeyProperty::IsProtected(_) => format!("{key}, deletion protection"),
        KeyProperty::Description(_) => format!("{key}, description"),
        KeyProperty::Rotation(_) => format!("{key}, rotation"),
        KeyProperty::Tags(_) => format!("{key}, tags"),
        KeyProperty::KeyVersion(number, _) | KeyProperty::SecretVersion(number, _) => {
            format!("{key}, version {number}")
        }
    }
}

fn property_value(property: &KeyProperty) -> String {
    match property {
        KeyProperty::IsDisabled(true) => "disabled".to_owned(),
        KeyProperty::IsDisabled(false) => "enabled".to_owned(),
        KeyProperty::Aliases(aliases) => format!("{aliases:?}"),
        KeyProperty::IsProtected(true) => "on".to_owned(),
        KeyProperty::IsProtected(false) => "off".to_owned(),
        KeyProperty::Description(description) => format!("{description:?}"),
        KeyProperty::Rotation(Some(hours)) => format!("every {hours}h"),
        KeyProperty::Rotation(None) => "manual".to_owned(),
        KeyProperty::Tags(tags) => format!("{tags:?}"),
        KeyProperty::KeyVersion(_, KeyVersionStatus::Enabled) => "enabled".to_owned(),
        KeyProperty::KeyVersion(_, KeyVersionStatus::Disabled) => "disabled".to_owned(),
        KeyProperty::KeyVersion(_, KeyVersionStatus::Removed) => "removed".to_owned(),
        KeyProperty::KeyVersion(_, KeyVersionStatus::Erased) => "erased".to_owned(),
        KeyProperty::SecretVersion(_, status) => status.as_str().to_owned(),
    }
}
