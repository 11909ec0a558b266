//! Tests the history checker with hand-written histories, both valid and invalid, and with generated ones.

use tokio::time::Instant;

use super::{Call, CallResponse, Event, History, check};
use crate::harness::random::rng::Rng;

use Call::{Create, Delete, Import, LastRead, Read};
use CallResponse::{Absent, Done, Exists, ExistsOrCached, Gone, Unknown};

fn at(start: u128, end: u128, node: usize, call: Call, answer: CallResponse) -> Event {
    Event {
        node,
        call,
        answer,
        start,
        end,
    }
}

fn sum(text: &str) -> CallResponse {
    CallResponse::Sum(text.to_owned())
}

#[track_caller]
fn assert_valid(events: &[Event]) {
    assert_eq!(check(events), Ok(()));
}

#[track_caller]
fn assert_violates(invariant: &str, events: &[Event]) {
    let problem = check(events).expect_err("a violation");
    assert!(problem.starts_with(invariant), "{problem}");
}

#[test]
fn a_name_has_only_one_key() {
    assert_valid(&[
        at(0, 1, 0, Create, Done),
        at(2, 3, 1, Read, sum("a")),
        at(4, 5, 2, Read, sum("a")),
    ]);
    assert_violates(
        "I1",
        &[
            at(0, 1, 0, Create, Done),
            at(2, 3, 1, Read, sum("a")),
            at(4, 5, 2, Read, sum("b")),
        ],
    );

    // A delete that starts after both reads doesn't explain the two keys.
    assert_violates(
        "I4",
        &[
            at(0, 1, 0, Create, Done),
            at(2, 3, 1, Read, sum("a")),
            at(4, 5, 2, Read, sum("b")),
            at(6, 7, 2, Delete, Done),
        ],
    );

    assert_valid(&[
        at(0, 1, 0, Create, Done),
        at(2, 3, 1, Read, sum("a")),
        at(4, 5, 2, Delete, Done),
        at(6, 7, 2, Import, Done),
        at(8, 9, 2, Read, sum("b")),
    ]);

    // A deleted key must not reappear.
    assert_violates(
        "I4",
        &[
            at(0, 1, 0, Create, Done),
            at(2, 3, 1, Read, sum("a")),
            at(4, 5, 2, Delete, Done),
            at(6, 7, 2, Create, Done),
            at(8, 9, 2, Read, sum("b")),
            at(10, 11, 2, Read, sum("a")),
        ],
    );
}

#[test]
fn acknowledged_changes_persist() {
    assert_violates(
        "I2",
        &[at(0, 1, 0, Create, Done), at(2, 3, 1, LastRead, Absent)],
    );
    assert_violates(
        "I3",
        &[at(0, 1, 0, Create, Done), at(2, 3, 1, Read, Absent)],
    );

    // A read that overlaps the create may or may not see the key.
    assert_valid(&[at(0, 3, 0, Create, Done), at(2, 4, 1, Read, Absent)]);

    // Once one node has shown the key, no node may report it as absent.
    assert_violates(
        "I3",
        &[
            at(0, 9, 0, Create, Unknown),
            at(2, 3, 1, Read, sum("a")),
            at(4, 5, 2, Read, Absent),
        ],
    );

    assert_violates(
        "I4",
        &[
            at(0, 1, 0, Create, Done),
            at(2, 3, 0, Delete, Done),
            at(4, 5, 1, LastRead, sum("a")),
        ],
    );
}

#[test]
fn a_retried_create_takes_effect_once() {
    assert_valid(&[
        at(0, 9, 0, Create, Unknown),
        at(10, 11, 1, Create, Exists),
        at(12, 13, 2, Read, sum("a")),
    ]);
    assert_valid(&[
        at(0, 9, 0, Create, Unknown),
        at(10, 11, 1, Create, Done),
        at(12, 13, 2, Read, sum("a")),
    ]);

    // No operation can have created the key.
    assert_violates("I4", &[at(10, 11, 1, Create, Exists)]);
    assert_violates(
        "I4",
        &[at(0, 1, 0, Create, Done), at(2, 3, 1, Create, Done)],
    );

    // If the first create takes effect late, it must not replace the key.
    assert_violates(
        "I1",
        &[
            at(0, 9, 0, Create, Unknown),
            at(10, 11, 1, Create, Done),
            at(12, 13, 2, Read, sum("a")),
            at(14, 15, 2, Read, sum("b")),
        ],
    );
}

#[test]
fn an_ambiguous_operation_may_take_effect_late_or_never() {
    let late = [
        at(0, 1, 0, Create, Done),
        at(2, 3, 0, Delete, Unknown),
        at(4, 5, 1, Read, sum("a")),
        at(6, 7, 1, Read, Absent),
        at(8, 9, 2, Create, Done),
    ];
    assert_valid(&late);
    assert_valid(&late[..3]);
    // The delete takes effect at most once.
    assert_violates("I4", &[&late[..], &[at(10, 11, 2, Read, Absent)]].concat());
    // The delete can't take effect before it was requested.
    assert_violates(
        "I4",
        &[
            at(0, 1, 0, Create, Done),
            at(2, 3, 1, Read, Absent),
            at(4, 5, 0, Delete, Unknown),
        ],
    );
}

#[test]
fn reads_on_a_node_may_be_stale_but_are_monotonic() {
    let deleted = [
        at(0, 1, 0, Create, Done),
        at(2, 3, 0, Read, sum("a")),
        at(4, 5, 0, Delete, Done),
    ];
    // Another node may not know of the deletion yet.
    assert_valid(&[&deleted[..], &[at(6, 7, 1, Read, sum("a"))]].concat());
    // The node that handled the delete knows of it.
    assert_violates(
        "I4",
        &[&deleted[..], &[at(6, 7, 0, Read, sum("a"))]].concat(),
    );
    // A node that has reported the key as absent knows of the deletion.
    let known = [at(6, 7, 1, Read, Absent), at(8, 9, 1, Read, sum("a"))];
    assert_violates("I4", &[&deleted[..], &known].concat());
    // A node that has responded to a create knows of all earlier changes.
    let created = [at(6, 7, 1, Create, Done), at(8, 9, 1, Read, sum("a"))];
    assert_violates("I4", &[&deleted[..], &created].concat());
    // A node must never report a key as absent based on stale state.
    let again = [at(6, 7, 0, Create, Done), at(8, 9, 1, Read, Absent)];
    assert_violates("I4", &[&deleted[..], &again].concat());
}

/// A node with an older disk may serve stale keys again, but must still not report stale absence.
#[test]
fn a_node_with_a_replaced_disk_may_serve_stale_reads_again() {
    let history = History::new();
    let ask = |call, answer| {
        history.record_response("k", 1, call, Instant::now(), answer);
        // Wait for the clock to advance, so that the operations don't overlap.
        let told = history.began.elapsed();
        while history.began.elapsed() == told {}
    };
    ask(Create, Done);
    ask(Read, sum("a"));
    ask(Delete, Done);
    history.record_disk_replacement(1);
    ask(Read, sum("a"));
    assert_eq!(history.violations(), Vec::<String>::new());
    ask(Read, Absent);
    ask(Read, sum("a"));
    assert_eq!(history.violations().len(), 1);
}

#[test]
fn a_key_from_before_the_history_may_exist_or_not() {
    for first in [sum("a"), Absent] {
        let history = History::new();
        history.record_possible_key("k");
        history.record_response("k", 0, Read, Instant::now(), first.clone());
        assert_eq!(history.first_hmac("k").is_some(), first != Absent);
        history.record_response("k", 0, Read, Instant::now(), sum("a"));
        assert_eq!(history.violations(), Vec::<String>::new());
        history.record_response("k", 0, LastRead, Instant::now(), sum("b"));
        assert_eq!(history.violations().len(), 1);
    }
}

/// After the cluster has lost a majority, a key name can have one value on the surviving disk and a newer value on a
/// disk that is found later.
#[test]
fn each_earlier_disk_may_hold_a_different_key() {
    for disks in [1, 2] {
        let history = History::new();
        (0..disks).for_each(|_| history.record_possible_key("k"));
        history.record_response("k", 0, Read, Instant::now(), sum("a"));
        history.record_response("k", 0, Delete, Instant::now(), Done);
        history.record_response("k", 0, Read, Instant::now(), sum("b"));
        let violations = usize::from(disks == 1);
        assert_eq!(history.violations().len(), violations, "{disks} disks");
    }
}

/// A recorded history. Node 1 has not yet responded to a delete, but another node has already recreated the key.
#[test]
fn a_node_may_serve_stale_reads_until_it_reports_the_change() {
    let recorded = [
        at(14704, 14930, 1, Import, Done),
        at(14915, 15110, 1, Delete, Done),
        at(14942, 15020, 2, Create, Done),
        at(15052, 15061, 1, Read, sum("a")),
        at(15212, 15213, 1, Read, sum("b")),
    ];
    assert_valid(&recorded);
    let late = at(15214, 15215, 1, Read, sum("a"));
    assert_violates("I4", &[&recorded[..], &[late]].concat());
    let mut told = recorded.to_vec();
    told[1].end = 15051;
    assert_violates("I4", &told);
}

#[test]
fn a_successful_delete_requires_an_existing_key() {
    assert_violates("I4", &[at(0, 1, 0, Delete, Done)]);
    assert_valid(&[at(0, 1, 0, Delete, Absent)]);
    assert_violates(
        "I4",
        &[
            at(0, 1, 0, Create, Done),
            at(2, 3, 0, Delete, Absent),
            at(4, 5, 1, LastRead, sum("a")),
        ],
    );
}

#[test]
fn a_keystore_need_not_report_whether_a_deleted_key_existed() {
    let deleted = [
        at(0, 1, 0, Delete, Gone),
        at(2, 3, 0, Create, Done),
        at(4, 5, 0, Delete, Gone),
        at(6, 7, 1, LastRead, Absent),
    ];
    assert_valid(&deleted);
    assert_violates(
        "I4",
        &[&deleted[..], &[at(8, 9, 1, LastRead, sum("a"))]].concat(),
    );
}

#[test]
fn a_server_may_reject_a_create_because_it_has_a_deleted_key_in_its_cache() {
    let deleted = [
        at(0, 1, 0, Create, Done),
        at(2, 3, 0, Read, sum("a")),
        at(4, 5, 1, Delete, Gone),
    ];
    let then = |more: &[Event]| [&deleted[..], more].concat();
    assert_valid(&then(&[
        at(6, 7, 0, Create, ExistsOrCached),
        at(8, 9, 0, Create, Done),
    ]));
    assert_violates("I4", &then(&[at(6, 7, 0, Create, Exists)]));
    // A server that knows of the deletion has dropped the key.
    assert_violates("I4", &then(&[at(6, 7, 1, Create, ExistsOrCached)]));
    assert_violates(
        "I4",
        &then(&[
            at(6, 7, 0, Read, Absent),
            at(8, 9, 0, Create, ExistsOrCached),
        ]),
    );
    assert_violates("I4", &[at(0, 1, 0, Create, ExistsOrCached)]);
}

/// Histories recorded from servers with a deliberate bug, reduced to the relevant events. Times are in milliseconds.
/// See `src/docs/design/testing.md`.
#[test]
fn histories_of_deliberate_bugs_are_rejected() {
    // The leader responded before a quorum had the entry, and then lost leadership.
    assert_violates(
        "I3",
        &[
            at(82, 234, 0, Create, Done),
            at(5114, 5122, 0, Read, Absent),
            at(5122, 5126, 1, Read, Absent),
            at(5126, 5133, 2, Read, Absent),
        ],
    );
    assert_violates(
        "I4",
        &[
            at(40, 50, 0, Read, Absent),
            at(67, 223, 1, Import, Done),
            at(78, 230, 0, Import, Done),
            at(4977, 4999, 2, Import, Done),
            at(5015, 5017, 2, Read, sum("a")),
        ],
    );

    // An unreachable node returned 404 for a missing key without first catching up with the leader (read barrier).
    assert_violates(
        "I3",
        &[
            at(1573, 1592, 1, Create, Done),
            at(2115, 2118, 0, Read, Absent),
            at(4412, 4414, 1, Read, sum("a")),
            at(5929, 5930, 0, Read, sum("a")),
        ],
    );

    // A delete of a missing key was reported as successful because it was a retry.
    assert_violates(
        "I4",
        &[
            at(89, 2009, 2, Create, Done),
            at(111, 2009, 2, Delete, Done),
            at(2089, 2089, 0, Read, sum("a")),
            at(2090, 2090, 2, LastRead, sum("a")),
        ],
    );
}

/// Generates the history of a linearizable keystore. Each operation starts and ends within `spread` of the instant at
/// which it takes effect, and `heard` percent get a response.
fn random_valid_history(rng: &mut Rng, spread: usize, heard: usize) -> Vec<Event> {
    let mut events = Vec::new();
    let mut key: Option<usize> = None;
    for number in 1..=60 {
        let moment = 100 * number + 1000;
        let call = *rng.pick(&[Create, Import, Delete, Read, Read, Read]);
        let answer = match (call, key) {
            (Create | Import, Some(_)) => Exists,
            (Create | Import, None) | (Delete, Some(_)) => Done,
            (Delete | Read | LastRead, None) => Absent,
            (Read | LastRead, Some(key)) => sum(&key.to_string()),
        };

        let is_heard = rng.chance(heard);
        if answer == Done && (is_heard || rng.chance(50)) {
            key = (call != Delete).then_some(number);
        }
        if is_heard || call != Read {
            let start = u128::try_from(moment - rng.below(spread)).expect("a time");
            let end = u128::try_from(moment + rng.below(spread)).expect("a time");
            let answer = if is_heard { answer } else { Unknown };
            events.push(at(start, end, rng.below(3), call, answer));
        }
    }
    events
}

#[test]
fn histories_of_a_correct_keystore_are_accepted() {
    let mut rng = Rng::new(7);
    for _ in 0..300 {
        assert_valid(&random_valid_history(&mut rng, 400, 85));
    }
}

#[test]
fn a_single_wrong_response_is_detected() {
    let mut rng = Rng::new(8);
    let mut lies = 0;
    for _ in 0..300 {
        let mut events = random_valid_history(&mut rng, 40, 100);
        let index = rng.below(events.len());
        let lie = match (events[index].call, &events[index].answer) {
            (Create | Import, Done) => Exists,
            (Create | Import, _) | (Delete, Absent) => Done,
            (Delete, _) | (Read, CallResponse::Sum(_)) => Absent,
            // A read may be stale, so a wrong response is not always detectable.
            _ => continue,
        };
        events[index].answer = lie;
        assert!(check(&events).is_err(), "{events:?}");
        lies += 1;
    }
    assert!(lies > 100, "{lies}");
}
