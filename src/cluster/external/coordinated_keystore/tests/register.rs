//! Linearizability checker for a history of client calls. A key is modelled as a register that can
//! be created, read and deleted.

use std::collections::HashSet;

/// Operation of a client on a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    /// Create the key with this value.
    Create(u64),
    Get,
    Delete,
}

/// Response that a client received.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ClientResponse {
    Done,
    Found(u64),
    Exists,
    NotFound,
    /// The outcome is unknown: the operation may have taken effect, or may do so later.
    Unknown,
}

/// One client call with its response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Call {
    pub(super) action: Action,
    pub(super) response: ClientResponse,
    /// Logical time at which the call began. No two events have the same time.
    pub(super) began: u64,
    pub(super) ended: u64,
}

impl Call {
    /// Returns the register's value after applying this call to `value`, or `None` if that
    /// contradicts the recorded response.
    fn apply(&self, value: Option<u64>) -> Option<Option<u64>> {
        let (response, next) = match (self.action, value) {
            (Action::Create(new), None) => (ClientResponse::Done, Some(new)),
            (Action::Create(_), Some(_)) => (ClientResponse::Exists, value),
            (Action::Get, Some(found)) => (ClientResponse::Found(found), value),
            (Action::Delete, Some(_)) => (ClientResponse::Done, None),
            (Action::Get | Action::Delete, None) => (ClientResponse::NotFound, None),
        };
        (self.response == response || self.response == ClientResponse::Unknown).then_some(next)
    }

    /// Returns the logical end time. A call with an unknown outcome never ends.
    fn end(&self) -> u64 {
        match self.response {
            ClientResponse::Unknown => u64::MAX,
            _ => self.ended,
        }
    }
}

/// Returns whether the calls can be ordered so that each takes effect between its start and its
/// end.
pub(super) fn is_linearizable(calls: &[Call]) -> bool {
    assert!(calls.len() <= 64, "too many to look at all orders");
    let mut seen = HashSet::new();
    // Depth-first search. Each entry has a bit set of the calls that are already ordered, and the
    // value of the register after them.
    let mut stack = vec![(0_u64, None)];
    while let Some((done, value)) = stack.pop() {
        if !seen.insert((done, value)) {
            continue;
        }
        let remaining = || (0..calls.len()).filter(move |index| done & (1 << index) == 0);
        if remaining().all(|index| calls[index].response == ClientResponse::Unknown) {
            return true;
        }
        // A call can't be ordered before a call that ended before it began.
        let first_end = remaining()
            .map(|index| calls[index].end())
            .min()
            .unwrap_or(u64::MAX);
        for index in remaining().filter(|index| calls[*index].began < first_end) {
            if let Some(next) = calls[index].apply(value) {
                stack.push((done | (1 << index), next));
            }
        }
    }
    false
}

#[test]
fn the_checker_accepts_only_linearizable_histories() {
    let call = |action, response, began, ended| Call {
        action,
        response,
        began,
        ended,
    };
    let created = call(Action::Create(1), ClientResponse::Done, 0, 1);
    let found = call(Action::Get, ClientResponse::Found(1), 2, 3);
    let absent = call(Action::Get, ClientResponse::NotFound, 4, 5);
    assert!(is_linearizable(&[created, found]));
    assert!(!is_linearizable(&[created, found, absent]));
    let lost = call(Action::Delete, ClientResponse::Unknown, 3, 3);
    assert!(is_linearizable(&[created, found, absent, lost]));
    let again = call(Action::Get, ClientResponse::Found(1), 6, 7);
    assert!(!is_linearizable(&[created, found, absent, lost, again]));
    let second = call(Action::Create(2), ClientResponse::Done, 2, 9);
    assert!(!is_linearizable(&[created, second]));
    let overlapping = call(Action::Get, ClientResponse::NotFound, 0, 9);
    assert!(is_linearizable(&[created, overlapping]));
}
