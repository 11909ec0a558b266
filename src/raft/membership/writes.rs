//! Reports to the current request which steps of a membership change may have taken effect.
//!
//! A client's request tracks its writes, so that an error can say whether anything has changed. A
//! write counts as "may have taken effect" until it is [settled](keswick_base::effects::Write).

use keswick_base::effects::Write;

use crate::error::{MembershipError, is_refusal};

/// Prefixes the `error` of a promotion with a note that the node has already joined as a learner.
pub(super) fn after_joining(error: MembershipError) -> MembershipError {
    let noted = |text| format!("the node has joined, but only as a learner: {text}");
    match error {
        MembershipError::Conflict(text) => MembershipError::Conflict(noted(text)).begun(),
        MembershipError::Unreachable(text) => MembershipError::Unreachable(noted(text)).begun(),
        MembershipError::Begun(error) => after_joining(*error),
        error => error,
    }
}

/// Runs a `step` that changes the membership here or at the leader, and records it as a write of
/// the current request.
///
/// A refused step is recorded as having no effect. Any other step, even a successful one, remains
/// "may have taken effect", so that the request counts as partly done if a later step is refused.
pub(super) async fn as_write<T>(
    step: impl Future<Output = Result<T, MembershipError>>,
) -> Result<T, MembershipError> {
    let write = Write::begin();
    let result = step.await;

    let is_refused = result.as_ref().is_err_and(|error| match error {
        MembershipError::Cluster(error) => is_refusal(error),
        MembershipError::NoSuchMember(_)
        | MembershipError::Conflict(_)
        | MembershipError::Unreachable(_) => true,
        MembershipError::Begun(_) => false,
    });
    if is_refused {
        write.settle(/* has_effect */ false);
    }
    result
}

#[cfg(test)]
mod tests {
    use keswick_base::effects::Effects;

    use super::*;

    #[tokio::test]
    async fn a_refused_promotion_is_a_partial_change_only_after_a_join() {
        let refusal = || MembershipError::Unreachable("no majority".to_owned());
        for (error, is_partial) in [(refusal(), false), (after_joining(refusal()), true)] {
            let effects = Effects::default();
            let step = as_write(async { Err::<(), _>(error) });
            assert!(effects.track(step).await.is_err());
            assert_eq!(effects.has_unsettled_write(), is_partial);
        }
    }
}
