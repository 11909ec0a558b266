//! Finds out what a removal, a purge or a new key could destroy, for the questions of `kes key`.

use keswick_base::text::quoting::quote;
use keswick_client::Client;
use keswick_client::rights::Rights;
use keswick_client::unchecked::Unchecked;
use keswick_wire::key::DeletedKeyList;
use keswick_wire::routes;

use super::args::YesFlag;
use crate::failure::{Failure, OrFailure};
use crate::purge::IS_FINAL;

/// Why a change of an object store's default key needs a confirmation.
pub(super) const STORE_MAY_NEED: &str = "an object store may need it";

/// What becomes of a key or a version that is removed.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Retention {
    Kept,
    /// The cluster has `keep_deleted: 0s`.
    TurnedOff,
    /// The keystore or the server keeps no removed keys.
    Unsupported,
    Unknown,
}

impl Retention {
    pub(super) async fn of(client: &Client, rights: &OwnRights, name: &str) -> Self {
        match removed_keys(client, rights, name).await {
            Ok(Some(page)) if page.keep_hours == Some(0) => Self::TurnedOff,
            Ok(Some(_)) => Self::Kept,
            Ok(None) => Self::Unsupported,
            Err(_) => Self::Unknown,
        }
    }

    /// Says that a removal may be final, or returns `None` if it can be undone.
    pub(super) fn reason(self) -> Option<&'static str> {
        match self {
            Self::Kept => None,
            Self::TurnedOff | Self::Unsupported => Some(IS_FINAL),
            Self::Unknown => Some("it may not be restorable afterwards"),
        }
    }
}

/// The user's rights, or `None` if the server doesn't report them. The checks before a change skip
/// what the user may not request, because the server would report that as a problem.
pub(super) struct OwnRights(Option<Rights>);

impl OwnRights {
    /// Queries the rights, or returns `None` if `--yes` makes the checks unnecessary. `context`
    /// starts the error message for an unavailable server.
    pub(super) async fn unless_confirmed(
        client: &Client,
        question: &YesFlag,
        context: &str,
    ) -> Result<Option<Self>, Failure> {
        if question.yes {
            return Ok(None);
        }
        match Rights::of(client).await {
            Err(error) if error.is_refusal() => Ok(Some(Self(None))),
            rights => Ok(Some(Self(Some(rights.or_failure(context)?)))),
        }
    }

    /// Fails if the user is known to lack the right to `route` for the key `name`.
    pub(super) fn require(&self, route: &str, name: &str) -> Result<(), Unchecked> {
        self.0
            .as_ref()
            .map_or(Ok(()), |rights| rights.require(route, name))
    }
}

/// Returns the page with the removed keys `name`, or `None` if the server keeps no removed keys.
pub(super) async fn removed_keys(
    client: &Client,
    rights: &OwnRights,
    name: &str,
) -> Result<Option<DeletedKeyList>, Unchecked> {
    rights.require(routes::KEY_DELETED, name)?;
    match client.deleted_keys_page(name).await {
        Err(error) if matches!(error.status(), Some(400 | 404 | 501)) => Ok(None),
        page => Ok(Some(page?)),
    }
}

/// Says why a key that `store` may decrypt with needs a confirmation.
pub(super) fn may_have_objects(store: &str) -> String {
    format!("the object store {} may have objects of it", quote(store))
}
