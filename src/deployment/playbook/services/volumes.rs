//! Finds the servers of a distributed MinIO in its arguments, such as
//! `https://minio{1...4}.example.org:9000/disk{1...8}`.

use std::collections::BTreeSet;

/// Maximum number of servers that one argument yields. No inventory has more hosts.
const SERVERS_MAX: usize = 10_000;

/// Returns the hosts and ports in the URLs among `arguments`. A single server has none.
pub(super) fn servers(arguments: &[String]) -> BTreeSet<String> {
    arguments
        .iter()
        .filter_map(|word| word.split_once("://")?.1.split('/').next())
        .flat_map(expand)
        .collect()
}

/// Expands each range `{FIRST...LAST}` in `pattern`. As in MinIO, a bound is decimal or else
/// hexadecimal, and a leading zero pads all numbers.
fn expand(pattern: &str) -> Vec<String> {
    let parts = pattern.split_once('{').and_then(|(start, rest)| {
        let (range, end) = rest.split_once('}')?;
        Some((start, range.split_once("...")?, end))
    });
    let Some((start, (first, last), end)) = parts else {
        return vec![pattern.to_owned()];
    };

    let is_decimal = [first, last]
        .iter()
        .all(|bound| bound.parse::<u64>().is_ok());
    let width = if first.starts_with('0') {
        last.len()
    } else {
        0
    };
    let [from, to] = [first, last].map(|bound| {
        let number = bound.parse().or_else(|_| u64::from_str_radix(bound, 16));
        number.unwrap_or_default()
    });

    let ends = expand(end);
    (from..=to)
        .flat_map(|number| {
            ends.iter().map(move |end| {
                if is_decimal {
                    format!("{start}{number:0width$}{end}")
                } else {
                    format!("{start}{number:0width$x}{end}")
                }
            })
        })
        .take(SERVERS_MAX)
        .collect()
}
