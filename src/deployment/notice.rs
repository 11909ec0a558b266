//! What an operation tells the user besides its result.

use keswick_client::unchecked::Notice;

/// Passes each of the `warnings` to `notify`.
pub(crate) fn warn_all(notify: fn(Notice), warnings: impl IntoIterator<Item = String>) {
    warnings.into_iter().map(Notice::Warning).for_each(notify);
}

/// Runs `work`, and passes the warnings that it has collected to `notify`, even if it fails.
pub(crate) fn with_warnings<T>(notify: fn(Notice), work: impl FnOnce(&mut Vec<String>) -> T) -> T {
    let mut warnings = Vec::new();
    let result = work(&mut warnings);
    warn_all(notify, warnings);
    result
}
