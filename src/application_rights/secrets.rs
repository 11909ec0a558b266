//! The rules for KV secrets that `kes access grant --kv` writes.

use keswick_base::secret_path::SecretPath;
use keswick_base::text::quoting::quote;
use keswick_base::text::user_input;
use keswick_wire::kv::SecretRight;
use keswick_wire::policy::PolicyResponse;

/// Splits the values of `--kv` into patterns, or returns the message of a usage error.
pub fn patterns(lists: &[String]) -> Result<Vec<&str>, String> {
    let patterns = lists
        .iter()
        .flat_map(|list| user_input::split_list(list))
        .map(|pattern| pattern.trim_start_matches('/'))
        .collect::<Vec<_>>();

    match first_invalid(&patterns, |path| SecretPath::parse(path).is_ok()) {
        Some(pattern) => Err(format!(
            "{} is neither MOUNT/PATH nor MOUNT/ and the start of paths followed by '*'",
            quote(pattern)
        )),
        None if patterns.is_empty() && !lists.is_empty() => Err("no secrets specified".to_owned()),
        None => Ok(patterns),
    }
}

/// Returns the first of `patterns` that is neither a valid name, nor the start of one followed by
/// `*`.
pub(crate) fn first_invalid<'a>(
    patterns: &[&'a str],
    is_name: fn(&str) -> bool,
) -> Option<&'a str> {
    let is_valid = |pattern: &str| match pattern.strip_suffix('*') {
        // Complete a prefix to a name with an arbitrary letter, because a prefix may be empty, or
        // end with a character that a whole name can't end with.
        Some(start) => is_name(&format!("{start}x")),
        None => is_name(pattern),
    };
    patterns.iter().copied().find(|pattern| !is_valid(pattern))
}

/// Returns the rules that allow everything on the secrets that match `patterns`.
pub fn rules(patterns: &[&str]) -> impl Iterator<Item = String> {
    patterns
        .iter()
        .flat_map(|pattern| SecretRight::ALL.map(|right| [right.path(), pattern].concat()))
}

/// Returns the patterns of the secrets on which `policy` allows everything.
pub fn patterns_of(policy: &PolicyResponse) -> Vec<&str> {
    let allow = &policy.allow.0;
    allow
        .iter()
        .filter_map(|rule| rule.strip_prefix(SecretRight::Read.path()))
        .filter(|pattern| rules(&[pattern]).all(|rule| allow.contains(&rule)))
        .collect()
}

/// Says why `pattern` probably matches no request for one of the KV `mounts`, if that is so.
pub fn mistake(pattern: &str, mounts: &[String]) -> Option<String> {
    // A pattern such as `sec*` matches all secrets of the mount `secret`.
    let is_matched_whole = |mount: &String| {
        let start = pattern.strip_suffix('*');
        start.is_some_and(|start| mount.starts_with(start))
    };
    let path_in_mount = mounts
        .iter()
        .find_map(|mount| pattern.strip_prefix(mount)?.strip_prefix('/'));

    let problem = match path_in_mount {
        None if !mounts.iter().any(is_matched_whole) => {
            "is not below a mount in 'transit.kv_mount'"
        }
        Some(path) if path.starts_with("data/") || path.starts_with("metadata/") => {
            "looks like a rule of Vault; leave out 'data/' and 'metadata/' after the mount"
        }
        _ => return None,
    };
    Some(format!("{} {problem}", quote(pattern)))
}
