//! Tests of the gateway actor: [status probes](crate::gateway::StoreStatus), keystore replacement
//! and unexpected stops.
//!
//! `hold(true)` makes all calls of a `FaultStore` block until `hold(false)`.

use std::sync::Arc;
use std::sync::mpsc;
use std::time::Duration;

use actix::{Addr, System};
use keswick_base::tasks::task;
use keswick_keystore::testing::fault_store::{FaultStore, Operation};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use super::*;
use crate::gateway::failure_log::Summary;

/// Runs `test` in an actor system with a paused clock, which advances whenever all tasks are idle.
fn run(test: impl Future<Output = ()>) {
    let system = System::with_tokio_rt(|| {
        Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .expect("a runtime")
    });
    system.block_on(test);
}

fn start(store: &Arc<FaultStore>) -> (KeystoreHandle, Addr<GatewayActor>) {
    let gateway = KeystoreHandle::new(store.clone(), Handle::current());
    let exit_guard = ActorExitGuard::new("gateway", |_| {});
    let actor = GatewayActor::new(gateway.clone(), exit_guard).start();
    (gateway, actor)
}

async fn replace(actor: &Addr<GatewayActor>, store: &Arc<FaultStore>) {
    let (reply, reply_receiver) = oneshot::channel();
    let store = store.clone();
    actor
        .try_send(ReplaceStore { store, reply })
        .expect("mailbox capacity");
    reply_receiver.await.expect("a reply");
}

/// Advances the clock by `time` and runs the tasks that become due.
async fn advance_clock(time: Duration) {
    tokio::time::sleep(time + Duration::from_millis(1)).await;
}

#[test]
fn the_status_reflects_the_last_probe() {
    run(async {
        let store = FaultStore::new();
        let (gateway, _actor) = start(&store);
        store.set_failing(true);
        advance_clock(STORE_PROBE_INTERVAL - Duration::from_secs(1)).await;
        assert_eq!(store.calls(Operation::Status), 0);
        assert_eq!(gateway.status(), StoreStatus::Online);
        advance_clock(Duration::from_secs(1)).await;
        assert_eq!(gateway.status(), StoreStatus::Offline);
        store.set_failing(false);
        let calls_before = store.calls(Operation::Status);
        let error = gateway.probe_now().await.expect_err("offline");
        assert_eq!(
            error.to_string(),
            "kes: keystore unreachable: keystore is offline"
        );
        assert_eq!(
            store.calls(Operation::Status),
            calls_before,
            "the keystore is not queried"
        );
        advance_clock(STORE_PROBE_INTERVAL).await;
        assert_eq!(gateway.status(), StoreStatus::Online);
        gateway.probe_now().await.expect("online");
    });
}

#[test]
fn calls_that_contradict_the_status_trigger_rate_limited_probes() {
    run(async {
        let store = FaultStore::new();
        let (gateway, _actor) = start(&store);
        advance_clock(Duration::ZERO).await;
        store.set_failing(true);
        for _ in 0..100 {
            assert!(gateway.list("", None, 1).await.is_err());
        }
        advance_clock(Duration::ZERO).await;
        assert_eq!(gateway.status(), StoreStatus::Offline);
        assert_eq!(store.calls(Operation::Status), 1);
        let failure = gateway.view().health.failure.expect("a failure");
        assert_eq!(failure.text, "fault: keystore unreachable: injected");

        store.set_failing(false);
        for _ in 0..100 {
            gateway.list("", None, 1).await.expect("a page");
        }
        advance_clock(STORE_REPROBE_INTERVAL_MIN).await;
        assert_eq!(gateway.status(), StoreStatus::Online);
        assert_eq!(gateway.view().health.failure, None);
        assert!(
            store.calls(Operation::Status) <= 3,
            "at most one probe per second"
        );
        let lists = |outcome| {
            gateway
                .calls()
                .into_iter()
                .filter(|count| count.operation == "list")
                .find(|count| count.outcome == outcome)
                .map(|count| count.times.count())
        };
        assert_eq!((lists("ok"), lists("unreachable")), (Some(100), Some(100)));
    });
}

#[test]
fn the_first_rejected_request_is_logged_and_the_rest_are_counted() {
    run(async {
        let (gateway, _actor) = start(&FaultStore::new());
        let full = StoreError::Overloaded { store: "test" };

        // Both functions return whether the caller should log the rejection.
        assert!(gateway.record_refusal("a queue is full"));
        for _ in 0..1000 {
            assert!(!gateway.record_refusal("a queue is full"));
            assert!(!gateway.record_failure(&full));
        }

        // The series of rejections continues as long as each interval has one.
        advance_clock(STORE_PROBE_INTERVAL).await;
        assert!(!gateway.record_refusal("a queue is full"));

        // The second of these intervals has no rejection, which ends the series.
        advance_clock(STORE_PROBE_INTERVAL * 2).await;
        assert!(
            gateway.record_failure(&full),
            "a new series is logged again"
        );

        // The rejections that are not logged are counted for the next summary.
        assert!(!gateway.record_failure(&full));
        assert!(!gateway.record_refusal("a queue is full"));
        assert_eq!(
            gateway.shared.refusals.summarize(/* is_offline */ false),
            Summary::More(2, "a queue is full".to_owned())
        );
    });
}

#[test]
fn replacing_the_keystore_resets_its_health() {
    run(async {
        let (old, new) = (FaultStore::new(), FaultStore::new());
        let (gateway, actor) = start(&old);
        old.set_failing(true);
        assert!(gateway.list("", None, 1).await.is_err());
        gateway.start_new_generation();
        assert!(
            gateway.view().health.failure.is_some(),
            "the keystore is unchanged"
        );
        replace(&actor, &new).await;
        assert_eq!(gateway.view().health.failure, None);
    });
}

#[test]
fn probes_do_not_overlap_and_do_not_hang() {
    run(async {
        let store = FaultStore::new();
        let (gateway, _actor) = start(&store);
        store.hold(true);

        // The first probe starts after one interval. Its timeout is as long as another interval, so
        // it is still running here.
        advance_clock(STORE_PROBE_INTERVAL * 2 - Duration::from_secs(1)).await;
        assert_eq!(store.calls(Operation::Status), 1);
        assert_eq!(gateway.status(), StoreStatus::Online);

        // Request another probe, as a failed call does. It must not start.
        gateway.shared.probe_requested.notify_one();
        advance_clock(Duration::ZERO).await;
        assert_eq!(store.calls(Operation::Status), 1);

        // The first probe times out.
        advance_clock(Duration::from_secs(2)).await;
        assert_eq!(gateway.status(), StoreStatus::Offline);

        store.hold(false);
        advance_clock(STORE_PROBE_INTERVAL * 2).await;
        assert_eq!(gateway.status(), StoreStatus::Online);
    });
}

#[test]
fn a_replaced_store_is_closed_after_its_last_call() {
    run(async {
        let (old, new) = (FaultStore::new(), FaultStore::new());
        let (gateway, actor) = start(&old);
        old.set_failing(true);
        advance_clock(STORE_PROBE_INTERVAL).await;
        assert_eq!(gateway.status(), StoreStatus::Offline);
        old.set_failing(false);
        old.hold(true);
        let calls_before = old.total();
        let caller = gateway.clone();
        let list = task::spawn(async move { caller.list("", None, 1).await });
        old.until_called(calls_before + 1).await;

        replace(&actor, &new).await;
        assert_eq!(gateway.generation(), 1);
        assert_eq!(gateway.status(), StoreStatus::Online);
        gateway.list("", None, 1).await.expect("a page");
        assert_eq!(new.calls(Operation::List), 1);
        assert_eq!(old.calls(Operation::Close), 0, "a call is in flight");

        old.hold(false);
        list.await.expect("no panic").expect("a page");
        advance_clock(Duration::ZERO).await;
        assert_eq!(old.calls(Operation::Close), 1);
        assert_eq!(new.calls(Operation::Close), 0);

        // Closing the gateway twice and then dropping it closes the keystore only once.
        gateway.close().await;
        gateway.close().await;
        drop((gateway, actor));
        advance_clock(Duration::ZERO).await;
        assert_eq!(new.calls(Operation::Close), 1);
    });
}

#[test]
fn a_probe_of_a_replaced_keystore_is_ignored() {
    run(async {
        let (old, new) = (FaultStore::new(), FaultStore::new());
        let (gateway, actor) = start(&old);
        old.set_failing(true);
        old.hold(true);
        advance_clock(STORE_PROBE_INTERVAL).await;
        assert_eq!(old.calls(Operation::Status), 1);
        replace(&actor, &new).await;
        old.hold(false);
        advance_clock(Duration::from_secs(1)).await;
        assert_eq!(gateway.status(), StoreStatus::Online);
    });
}

#[test]
fn a_probe_that_ends_after_the_stop_is_ignored() {
    run(async {
        let store = FaultStore::new();
        let (gateway, actor) = start(&store);
        store.hold(true);
        advance_clock(STORE_PROBE_INTERVAL).await;
        assert_eq!(store.calls(Operation::Status), 1);
        actor.try_send(Stop).expect("mailbox capacity");
        store.set_failing(true);
        store.hold(false);
        advance_clock(STORE_PROBE_INTERVAL).await;
        assert_eq!(gateway.status(), StoreStatus::Online);
        assert_eq!(store.calls(Operation::Status), 1);
    });
}

/// After an orderly shutdown the keystore may fail, so it must not be probed.
#[test]
fn a_closed_keystore_is_not_probed() {
    run(async {
        let store = FaultStore::new();
        let (gateway, actor) = start(&store);
        close(&actor, &gateway).await;
        store.set_failing(true);
        advance_clock(STORE_PROBE_INTERVAL).await;
        assert_eq!(store.calls(Operation::Status), 0);
        assert_eq!(gateway.status(), StoreStatus::Online);
    });
}

#[test]
fn only_an_unrequested_stop_is_reported_as_a_crash() {
    let (crash_sender, crash_receiver) = mpsc::channel();
    let exit_guard = |crash_sender: &mpsc::Sender<&'static str>| {
        let crash_sender = crash_sender.clone();
        ActorExitGuard::new("gateway", move |actor| {
            crash_sender.send(actor).expect("the receiver is alive");
        })
    };
    run(async {
        let gateway = KeystoreHandle::new(FaultStore::new(), Handle::current());
        let actor = GatewayActor::new(gateway.clone(), exit_guard(&crash_sender)).start();
        actor.try_send(Stop).expect("mailbox capacity");
        advance_clock(Duration::ZERO).await;
        assert!(!actor.connected());
        assert!(crash_receiver.try_recv().is_err());

        let actor = GatewayActor::new(gateway, exit_guard(&crash_sender)).start();
        drop(actor);
        advance_clock(Duration::ZERO).await;
    });
    assert_eq!(crash_receiver.try_recv(), Ok("gateway"));
}
