//! Parses the filters of `kes audit search`. A value that can't match is rejected, because its
//! empty result would mislead.

use std::collections::BTreeSet;

use keswick_access::audit::search::{has_operation, operation_of};
use keswick_api::kes_routes;
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::text::duration::GoDuration;
use keswick_base::text::redaction::has_key_prefix;

pub(super) fn parse_key(text: &str) -> Result<String, &'static str> {
    let is_name = text
        .strip_suffix('*')
        .unwrap_or(text)
        .chars()
        .all(|char| char.is_ascii_alphanumeric() || "-_.".contains(char));
    (is_name && !text.is_empty())
        .then(|| text.to_owned())
        .ok_or("give the name of one key, or its beginning and a '*'")
}

pub(super) fn parse_client(text: &str) -> Result<String, &'static str> {
    match text.is_empty()
        || has_key_prefix(text)
        || !text.contains(':') && text.contains(['*', ',', '/', ' '])
    {
        true => Err("give the name of one policy, or an identity as 'kes identity of' prints it"),
        false => Ok(Identity::from_user_input(text).to_string()),
    }
}

pub(super) fn parse_operation(text: &str) -> Result<String, String> {
    let wanted = operation_of(text);
    // Only the Vault and AWS APIs have these paths.
    let known = BTreeSet::from_iter(
        kes_routes()
            .iter()
            .map(|route| operation_of(route.path))
            .chain(["auth", "hash", "random"]),
    );

    let has_arguments = |operation: &str| {
        (operation == "auth" || operation.contains('/')) && has_operation(wanted, operation)
    };
    if !wanted.is_empty()
        && known
            .iter()
            .any(|operation| has_operation(operation, wanted) || has_arguments(operation))
    {
        return Ok(wanted.to_owned());
    }

    let names = BTreeSet::from_iter(
        known
            .iter()
            .filter_map(|operation| operation.split('/').next())
            .filter(|name| !name.is_empty()),
    );
    Err(format!("use one of: {}", Vec::from_iter(names).join(", ")))
}

pub(super) fn parse_outcome(text: &str) -> Result<String, &'static str> {
    ["allowed", "denied", "failed"]
        .contains(&text)
        .then(|| text.to_owned())
        .ok_or("use allowed, denied or failed")
}

pub(super) fn parse_since(text: &str) -> Result<i64, &'static str> {
    Some(parse_time(text, "00:00:00")?)
        .filter(|time| *time <= Timestamp::now().seconds)
        .ok_or("that is in the future")
}

pub(super) fn parse_until(text: &str) -> Result<i64, &'static str> {
    parse_time(text, "23:59:59")
}

/// Returns a Unix time. A day stands for its `time_of_day`.
fn parse_time(text: &str, time_of_day: &str) -> Result<i64, &'static str> {
    let age = GoDuration::parse(text).and_then(GoDuration::to_std);
    let time = Timestamp::parse_rfc3339(text)
        .or_else(|| Timestamp::parse_rfc3339(&format!("{text}T{time_of_day}Z")));
    age.map(|age| {
        Timestamp::now()
            .seconds
            .saturating_sub_unsigned(age.as_secs())
    })
    .or(time.map(|time| time.seconds))
    .ok_or(
        "use an age such as 1d or 30m, a day such as 2026-12-31, or a time such as \
         2026-12-31T08:00:00Z",
    )
}
