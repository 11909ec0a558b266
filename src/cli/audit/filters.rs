//! Parses the filters of `kes audit search`. A value that can't match is rejected, because its
//! empty result would mislead.

use std::collections::BTreeSet;
use std::time::Duration;

use keswick_access::audit::search::{has_operation, operation_of};
use keswick_api::kes_routes;
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::secret_path::has_only_path_characters;
use keswick_base::text::duration::GoDuration;
use keswick_base::text::redaction::has_key_prefix;
use keswick_wire::audit_search::{RESULT_UNKNOWN, admin_of_policy};
use keswick_wire::kv::SecretRight;
use keswick_wire::routes;

/// Parses `--key`: the name of a key or the path of a secret, which may end with `*`.
pub(super) fn parse_key(text: &str) -> Result<String, &'static str> {
    let text = text.trim_start_matches('/');
    let is_name = has_only_path_characters(text.trim_suffix('*'));
    (is_name && !text.is_empty())
        .then(|| text.to_owned())
        .ok_or("give the name of one key, or its beginning and a '*'")
}

/// Parses `--client`: a policy, an identity, `(admin:NAME)` or `login:MOUNT:ROLE`.
pub(super) fn parse_client(text: &str) -> Result<String, &'static str> {
    // A value that ends with a colon, such as `login:MOUNT:`, already matches all clients that
    // start with it. A `*` after it changes nothing, so drop it.
    let text = text
        .strip_suffix('*')
        .filter(|start| start.ends_with(':'))
        .unwrap_or(text);
    let can_match = if text.contains(':') {
        text.starts_with("login:") || admin_of_policy(text).is_some()
    } else {
        !text.is_empty() && !text.contains([',', '/', ' '])
    };

    // `has_key_prefix` detects an API key or a similar credential, given instead of an identity.
    if !can_match || text.contains('*') || has_key_prefix(text) {
        return Err(
            "give the name of one policy, login:MOUNT:ROLE, or an identity as 'kes identity of' \
             prints it",
        );
    }
    Ok(Identity::from_user_input(text).to_string())
}

/// Returns whether the records of `operation` never name a key.
pub(super) fn is_without_key(operation: &str) -> bool {
    let groups = "api auth diagnose hash log metrics policy random ready status";
    groups
        .split(' ')
        .any(|group| has_operation(operation, group))
}

/// Parses `--operation`: an operation such as `policy/write`, its leading segments (`policy`), or
/// an operation with its arguments (`policy/write/my-app`). The error lists the valid names.
pub(super) fn parse_operation(text: &str) -> Result<String, String> {
    let wanted = operation_of(text);
    let operations = kes_routes()
        .iter()
        .map(|route| operation_of(route.policy_path))
        // Requests to these routes are not recorded.
        .filter(|operation| ![routes::VERSION, "live"].contains(operation))
        // Only the Vault and AWS APIs have the following operations.
        .chain(SecretRight::ALL.map(|right| operation_of(right.path())))
        .chain(["auth", "hash", "random"])
        .collect::<BTreeSet<_>>();

    // `has_operation(a, b)` is true if `b` is `a` or its leading segments.
    let is_selected = |operation: &str| {
        let wanted_is_prefix = has_operation(operation, wanted);
        let may_have_arguments = operation == "auth" || operation.contains('/');
        let wanted_adds_arguments = may_have_arguments && has_operation(wanted, operation);
        wanted_is_prefix || wanted_adds_arguments
    };
    if !wanted.is_empty() && operations.iter().copied().any(is_selected) {
        return Ok(wanted.to_owned());
    }

    let names = operations
        .iter()
        .filter_map(|operation| operation.split('/').next())
        .filter(|name| !name.is_empty())
        .collect::<BTreeSet<_>>();
    Err(format!("use one of: {}", Vec::from_iter(names).join(", ")))
}

/// Parses `--outcome`.
pub(super) fn parse_outcome(text: &str) -> Result<String, &'static str> {
    ["allowed", "denied", "failed", RESULT_UNKNOWN]
        .contains(&text)
        .then(|| text.to_owned())
        .ok_or("use allowed, denied, failed or unknown")
}

/// Parses `--since` as a Unix time. A date means the start of that day in UTC.
pub(super) fn parse_since(text: &str) -> Result<i64, &'static str> {
    let time = parse_time(text, "00:00:00")?;
    if time > Timestamp::now().seconds {
        return Err("that is in the future");
    }
    Ok(time)
}

/// Parses `--until` as a Unix time. A date means the end of that day in UTC.
pub(super) fn parse_until(text: &str) -> Result<i64, &'static str> {
    parse_time(text, "23:59:59")
}

/// Parses an age, a time or a date as a Unix time. A date gets the time `time_of_day`.
fn parse_time(text: &str, time_of_day: &str) -> Result<i64, &'static str> {
    if let Some(age) = parse_age(text) {
        return Ok(Timestamp::now()
            .seconds
            .saturating_sub_unsigned(age.as_secs()));
    }

    // Also accept a time without a zone, such as `2026-12-31 08:00:00`, with or without ` UTC`.
    let in_utc = text.trim_end_matches(" UTC").replace(' ', "T") + "Z";
    Timestamp::parse_rfc3339(text)
        .or_else(|| Timestamp::parse_rfc3339(&in_utc))
        .or_else(|| Timestamp::parse_rfc3339(&format!("{text}T{time_of_day}Z")))
        .map(|time| time.seconds)
        .ok_or(
            "use an age such as 30m (minutes), 1d, 1w or 1y, a day such as 2026-12-31, or a time \
             such as 2026-12-31T08:00:00Z",
        )
}

/// Parses a duration, which may also be in weeks or in years of 365 days.
fn parse_age(text: &str) -> Option<Duration> {
    let parse_unit = |unit, days_per_unit| {
        let count = text.strip_suffix(unit)?.parse::<u32>().ok()?;
        GoDuration::parse(&format!("{}d", count.checked_mul(days_per_unit)?))
    };
    parse_unit('w', 7)
        .or_else(|| parse_unit('y', 365))
        .or_else(|| GoDuration::parse(text))?
        .to_std()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_can_be_given_as_it_is_shown() {
        for text in [
            "1970-01-01 00:01:00 UTC",
            "1970-01-01 00:01:00",
            "1970-01-01T09:01:00+09:00",
        ] {
            assert_eq!(parse_since(text), Ok(60), "{text}");
        }
        for (text, days) in [("2w", 14), ("1y", 365)] {
            assert_eq!(parse_age(text), Some(Duration::from_secs(days * 86_400)));
        }
    }

    #[test]
    fn a_filter_that_cannot_match_is_rejected() {
        assert!(parse_operation("create-signing").is_err());
        for client in ["app*", "jwt:rgw", "login:*:rgw", "login:jwt:r*"] {
            assert!(parse_client(client).is_err(), "{client}");
        }
        assert_eq!(
            parse_client("login:jwt:rgw:*").as_deref(),
            Ok("login:jwt:rgw:")
        );
    }
}
