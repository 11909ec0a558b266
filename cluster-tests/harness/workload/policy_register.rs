//! Checks a policy that one client overwrites repeatedly. The last acknowledged write must persist, unless a write with
//! unknown outcome takes effect after it.

use std::time::Duration;

use crate::harness::wait::Wait;
use crate::harness::workload::Client;
use crate::harness::workload::access::Access;

/// A policy under test. Each write sets a different, numbered rule.
pub(crate) struct PolicyUnderTest {
    name: String,
    writes: usize,
    acked: Option<usize>,
    /// Numbers of the writes with unknown outcome, which may still take effect.
    unknown: Vec<usize>,
}

impl PolicyUnderTest {
    pub(crate) fn new(name: String) -> Self {
        Self {
            name,
            writes: 0,
            acked: None,
            unknown: Vec::new(),
        }
    }

    /// Writes the policy through `node`. If the write is acknowledged, checks that it is in effect on that node.
    pub(crate) async fn write<A: Access>(&mut self, client: &mut Client<A>, node: usize) {
        self.writes += 1;
        let rule = rule(self.writes);
        if !client.write_policy(node, &self.name, &rule).await {
            self.unknown.push(self.writes);
            return;
        }
        self.acked = Some(self.writes);
        if let Some(shown) = self.read(client, node).await {
            self.check(client, node, shown);
        }
    }

    /// Reads the policy from all nodes until they agree or `limit` has passed, and checks the result.
    pub(crate) async fn check_everywhere<A: Access>(
        &self,
        client: &mut Client<A>,
        limit: Duration,
    ) {
        let wait = Wait::up_to(limit).every(Duration::from_millis(20));
        loop {
            let mut shown = Vec::new();
            for node in 0..client.nodes() {
                shown.push(self.read(client, node).await);
            }
            if let Some(first) = shown[0]
                && shown.iter().all(|other| *other == shown[0])
            {
                return self.check(client, 0, first);
            }
            if wait.is_over() {
                let name = &self.name;
                return client
                    .record_violation(format!("{name}: the nodes do not agree: {shown:?}"));
            }
            wait.pause().await;
        }
    }

    /// Returns the number of the write that `node` shows: 0 if there is no policy, `None` if the node doesn't respond.
    async fn read<A: Access>(&self, client: &mut Client<A>, node: usize) -> Option<usize> {
        match client.read_policy(node, &self.name).await? {
            Some(rules) => (1..=self.writes).find(|number| rules.contains(&rule(*number))),
            None => Some(0),
        }
    }

    fn check<A: Access>(&self, client: &Client<A>, node: usize, shown: usize) {
        let Self {
            name,
            acked,
            unknown,
            ..
        } = self;
        if shown != acked.unwrap_or(0) && !unknown.contains(&shown) {
            client.record_violation(format!(
                "I4: policy {name} is of write {shown} at node {node}; write {acked:?} was the last \
                 acknowledged, {unknown:?} are unknown"
            ));
        }
    }
}

/// Returns the rule for write `number`. No rule is a prefix of another.
fn rule(number: usize) -> String {
    format!("/v1/key/create/write-{number}-*")
}
