//! Key names with dots in the KES API.
//!
//! MinIO KES rejects such names as invalid. This API does the same, unless a key has the name: the
//! Vault API creates such keys, and operators must be able to manage them.

use keswick_base::name::{KeyName, ListPattern, has_dots};
use keswick_keys::{KeyError, Operation};
use keswick_wire::key::DOTTED_NAMES_HEADER;

use crate::context::Api;
use crate::request::routed_request::RoutedRequest;

/// Rejects a request whose key name or listing prefix has dots and matches no key. Other invalid
/// names are left to the handlers. Call this only if the name in the path has dots.
pub(crate) async fn check(
    api: &Api,
    request: &RoutedRequest<'_>,
    operation: Operation,
) -> Result<(), KeyError> {
    // With this header, an edge server asks its central server to accept all names with dots.
    if request.head.headers.text(DOTTED_NAMES_HEADER).is_some() {
        return Ok(());
    }

    let keys = api.keys();
    let target = request.resource();
    if matches!(operation, Operation::List | Operation::ListDeleted) {
        let pattern = ListPattern::parse(target).filter(|pattern| has_dots(pattern.prefix));
        return match pattern {
            Some(pattern) if !keys.has_name_with_prefix(pattern.prefix).await? => {
                Err(KeyError::InvalidPattern(target.to_owned()))
            }
            _ => Ok(()),
        };
    }

    let Some(name) = KeyName::parse(target) else {
        return Ok(());
    };
    let is_about_removed_key = matches!(operation, Operation::Restore | Operation::Purge);
    if keys.exists(name).await? || (is_about_removed_key && keys.has_removed(name).await?) {
        Ok(())
    } else {
        Err(KeyError::InvalidName(target.to_owned()))
    }
}
