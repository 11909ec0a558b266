//! Requires a confirmation before a command makes a key unusable that an object store may need.

use keswick_base::text::quoting::quote;
use keswick_deployment::access::default_keys::DefaultKeys;

use crate::failure::Failure;
use crate::terminal::question::require_confirmation;
use crate::unchecked::print_notice;

/// Warns like [`DefaultKeys::warn_if_store_may_need`], and fails if the key needs a confirmation
/// that neither `--yes` nor a user at a terminal can give. `context` starts the error message.
pub(crate) fn guard(
    keys: &DefaultKeys,
    name: &str,
    has_yes: bool,
    context: &str,
) -> Result<bool, Failure> {
    let needs_confirmation = keys.warn_if_store_may_need(name, print_notice);
    if needs_confirmation {
        require_confirmation("an object store may need it", has_yes, context)?;
    }
    Ok(needs_confirmation)
}

/// Like [`guard`], for a purge. That can't be undone, so it needs a confirmation for
/// every key of an object store.
pub(crate) fn guard_purge(
    keys: &DefaultKeys,
    name: &str,
    has_yes: bool,
    context: &str,
) -> Result<(), Failure> {
    guard(keys, name, has_yes, context)?;
    match keys.store_that_decrypts_with(name) {
        Some(store) => {
            let reason = format!("the object store {} may have objects of it", quote(store));
            require_confirmation(&reason, has_yes, context)
        }
        None => Ok(()),
    }
}
