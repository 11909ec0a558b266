//! Reports to the current request which steps of a membership change may have taken effect.

use keswick_base::effects::Write;

use crate::error::is_refusal;
use crate::membership::changes::MembershipError;

/// Parts of the messages with which a leader reports a change that it has begun. Other nodes
/// receive these errors only as text.
const UNFINISHED: [&str; 3] = [
    "this membership change is still in progress",
    "Until then nothing can be changed",
    "has not won the election",
];

/// Runs a `step` that changes the membership here or at the leader.
///
/// A successful step stays unsettled. If a later one is refused, the change is incomplete.
pub(super) async fn as_write<T>(
    step: impl Future<Output = Result<T, MembershipError>>,
) -> Result<T, MembershipError> {
    let write = Write::begin();
    let result = step.await;

    let is_refused = result.as_ref().is_err_and(|error| match error {
        MembershipError::Cluster(error) => is_refusal(error),
        MembershipError::NoSuchMember(_) => true,
        MembershipError::Conflict(text) | MembershipError::Unreachable(text) => {
            !UNFINISHED.iter().any(|part| text.contains(part))
        }
    });
    if is_refused {
        write.settle(false);
    }
    result
}
