//! Implements `Access` for in-process nodes by calling their keystores directly.

use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use keswick::internals::{
    Cipher, KeyName, KeyStore, KeyVersion, Op, PolicyRecord, ProposeError, RaftHandle,
    RaftKeyStore, State, StoreError, Timestamp,
};
use tokio::runtime::Handle;

use crate::harness::access::{Access, CallOutcome, Endpoints};
use crate::harness::history::{Call, CallResponse};

/// Handles to a running node.
#[derive(Clone)]
pub(super) struct NodeHandles {
    pub(super) store: Arc<RaftKeyStore>,
    pub(super) raft: RaftHandle,
    /// The node's own runtime.
    pub(super) runtime: Handle,
}

/// Shared slot that holds a node's handles while it is running.
#[derive(Clone, Default)]
pub(super) struct NodeSlot(Arc<Mutex<Option<NodeHandles>>>);

impl NodeSlot {
    pub(super) fn set(&self, serving: Option<NodeHandles>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = serving;
    }

    pub(super) fn node_handles(&self) -> Option<NodeHandles> {
        let serving = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        serving.clone()
    }
}

impl Endpoints for Vec<NodeSlot> {
    type Access = Self;

    fn nodes(&self) -> usize {
        self.len()
    }

    fn open(&self) -> Self {
        self.clone()
    }
}

impl Access for Vec<NodeSlot> {
    async fn ensure_connected(&mut self, node: usize, _: Duration) -> bool {
        self[node].node_handles().is_some()
    }

    async fn send_call(
        &mut self,
        node: usize,
        call: Call,
        name: &str,
        wait_limit: Duration,
    ) -> CallOutcome<CallResponse> {
        let name = name.to_owned();
        run_on_node(&self[node], wait_limit, |serving| async move {
            let name = KeyName::parse(&name).expect("a name");
            perform(&serving.store, call, name).await
        })
        .await
    }

    async fn write_policy(
        &mut self,
        node: usize,
        name: &str,
        rule: &str,
        wait_limit: Duration,
    ) -> CallOutcome<()> {
        let policy = PolicyRecord {
            allow: vec![rule.to_owned()],
            deny: Vec::new(),
            created_at: Timestamp::now(),
            created_by: "admin".to_owned(),
        };
        let name = name.to_owned();
        run_on_node(&self[node], wait_limit, |serving| async move {
            match serving.raft.propose(Op::PutPolicy { name, policy }).await {
                Ok(_) => CallOutcome::Answer(()),
                Err(ProposeError::Cluster(_)) => CallOutcome::Unavailable,
                Err(error) => CallOutcome::Impossible(error.to_string()),
            }
        })
        .await
    }

    async fn read_policy(
        &mut self,
        node: usize,
        name: &str,
        wait_limit: Duration,
    ) -> CallOutcome<Option<String>> {
        let name = name.to_owned();
        run_on_node(&self[node], wait_limit, |serving| async move {
            let rules = |policy: &PolicyRecord| policy.allow.concat();
            let found = |state: &_| State::policy(state, &name).map(rules);
            CallOutcome::Answer(serving.raft.with_state(found))
        })
        .await
    }
}

/// Runs `call` on the node's own runtime, so that the call pauses and ends together with the node.
async fn run_on_node<T: Send + 'static, F>(
    door: &NodeSlot,
    wait_limit: Duration,
    call: impl FnOnce(NodeHandles) -> F,
) -> CallOutcome<T>
where
    F: Future<Output = CallOutcome<T>> + Send + 'static,
{
    let Some(serving) = door.node_handles() else {
        return CallOutcome::Nothing;
    };
    let runtime = serving.runtime.clone();
    let called = runtime.spawn(call(serving));
    match tokio::time::timeout(wait_limit, called).await {
        Ok(Ok(told)) => told,
        Ok(Err(error)) if error.is_panic() => CallOutcome::Impossible(error.to_string()),
        Ok(Err(_)) | Err(_) => CallOutcome::Nothing,
    }
}

/// Performs `call` on the keystore as the API layer would, and interprets the result.
async fn perform(store: &RaftKeyStore, call: Call, name: KeyName<'_>) -> CallOutcome<CallResponse> {
    let outcome = match call {
        Call::Create | Call::Import => {
            let key = KeyVersion::generate(Cipher::preferred(), Timestamp::now(), "admin");
            let value = key.expect("random numbers").encode().expect("a value");
            store.create(name, value).await.map(|()| CallResponse::Done)
        }
        Call::Delete => store.delete(name).await.map(|()| CallResponse::Done),
        Call::Read | Call::LastRead => store.get(name).await.map(|value| {
            let key = KeyVersion::decode(value.expose()).expect("a key");
            let sum = key.hmac.expect("an HMAC key").sum(b"kes");
            CallResponse::Sum(sum.iter().map(|byte| format!("{byte:02x}")).collect())
        }),
    };
    match (call, outcome) {
        (_, Ok(answer)) => CallOutcome::Answer(answer),
        (Call::Create | Call::Import, Err(StoreError::Exists)) => {
            CallOutcome::Answer(CallResponse::Exists)
        }
        (Call::Delete | Call::Read | Call::LastRead, Err(StoreError::NotFound)) => {
            CallOutcome::Answer(CallResponse::Absent)
        }
        // The API maps these errors to 503.
        (
            _,
            Err(
                StoreError::Unavailable { .. }
                | StoreError::Overloaded { .. }
                | StoreError::Full { .. },
            ),
        ) => CallOutcome::Unavailable,
        (_, Err(error)) => CallOutcome::Impossible(error.to_string()),
    }
}
