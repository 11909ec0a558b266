//! Client access to a cluster under test, independent of how its nodes run.

use std::future::Future;
use std::time::Duration;

use crate::harness::models::history::{Call, CallResponse};

/// Outcome of a request to a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum CallOutcome<T> {
    /// A definite response.
    Answer(T),
    /// The node reported that it is temporarily unavailable.
    Unavailable,
    /// The request timed out or the connection failed.
    Nothing,
    /// A response that a correct node never gives.
    Impossible(String),
}

/// The nodes that clients can connect to.
pub(crate) trait Endpoints {
    /// Connections of one client.
    type Access: Access;

    /// Returns the number of nodes.
    fn nodes(&self) -> usize;

    /// Creates the connection state for a new client.
    fn open(&self) -> Self::Access;
}

/// One client's connections to the nodes.
///
/// Every method gives up after `wait_limit`. An operation that timed out may still take effect.
pub(crate) trait Access: Send + 'static {
    /// Connects to `node` and returns whether that succeeded. No request is sent.
    fn ensure_connected(
        &mut self,
        node: usize,
        wait_limit: Duration,
    ) -> impl Future<Output = bool> + Send;

    /// Sends `call` for the key `name` to `node`.
    fn send_call(
        &mut self,
        node: usize,
        call: Call,
        name: &str,
        wait_limit: Duration,
    ) -> impl Future<Output = CallOutcome<CallResponse>> + Send;

    /// Creates or overwrites the policy `name` with a single rule.
    fn write_policy(
        &mut self,
        node: usize,
        name: &str,
        rule: &str,
        wait_limit: Duration,
    ) -> impl Future<Output = CallOutcome<()>> + Send;

    /// Returns text that contains the rules of the policy `name`, or `None` if the policy doesn't exist.
    fn read_policy(
        &mut self,
        node: usize,
        name: &str,
        wait_limit: Duration,
    ) -> impl Future<Output = CallOutcome<Option<String>>> + Send;
}
