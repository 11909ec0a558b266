//! Histories by hand, good and bad, and many that a store with a known order makes.

use tokio::time::Instant;

use super::{Answer, Call, Event, History, check};
use crate::harness::rng::Rng;

use Answer::{Absent, Done, Exists, ExistsOrCached, Gone, Unknown};
use Call::{Create, Delete, Import, LastRead, Read};

fn at(start: u128, end: u128, node: usize, call: Call, answer: Answer) -> Event {
    Event {
        node,
        call,
        answer,
        start,
        end,
    }
}

fn sum(text: &str) -> Answer {
    Answer::Sum(text.to_owned())
}

#[track_caller]
fn good(events: &[Event]) {
    assert_eq!(check(events), Ok(()));
}

#[track_caller]
fn bad(invariant: &str, events: &[Event]) {
    let problem = check(events).expect_err("a violation");
    assert!(problem.starts_with(invariant), "{problem}");
}

#[test]
fn one_name_is_one_key() {
    good(&[
        at(0, 1, 0, Create, Done),
        at(2, 3, 1, Read, sum("a")),
        at(4, 5, 2, Read, sum("a")),
    ]);
    bad(
        "I1",
        &[
            at(0, 1, 0, Create, Done),
            at(2, 3, 1, Read, sum("a")),
            at(4, 5, 2, Read, sum("b")),
        ],
    );
    // Also over a delete that cannot have come between.
    bad(
        "I4",
        &[
            at(0, 1, 0, Create, Done),
            at(2, 3, 1, Read, sum("a")),
            at(4, 5, 2, Read, sum("b")),
            at(6, 7, 2, Delete, Done),
        ],
    );
    good(&[
        at(0, 1, 0, Create, Done),
        at(2, 3, 1, Read, sum("a")),
        at(4, 5, 2, Delete, Done),
        at(6, 7, 2, Import, Done),
        at(8, 9, 2, Read, sum("b")),
    ]);
    // The first key does not come back.
    bad(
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
fn what_was_acknowledged_stays() {
    bad(
        "I2",
        &[at(0, 1, 0, Create, Done), at(2, 3, 1, LastRead, Absent)],
    );
    bad(
        "I3",
        &[at(0, 1, 0, Create, Done), at(2, 3, 1, Read, Absent)],
    );
    // At the same time as the create it may be either.
    good(&[at(0, 3, 0, Create, Done), at(2, 4, 1, Read, Absent)]);
    // Whoever has seen it once has seen it for all.
    bad(
        "I3",
        &[
            at(0, 9, 0, Create, Unknown),
            at(2, 3, 1, Read, sum("a")),
            at(4, 5, 2, Read, Absent),
        ],
    );
    bad(
        "I4",
        &[
            at(0, 1, 0, Create, Done),
            at(2, 3, 0, Delete, Done),
            at(4, 5, 1, LastRead, sum("a")),
        ],
    );
}

#[test]
fn a_create_happens_once_however_often_it_is_tried() {
    good(&[
        at(0, 9, 0, Create, Unknown),
        at(10, 11, 1, Create, Exists),
        at(12, 13, 2, Read, sum("a")),
    ]);
    good(&[
        at(0, 9, 0, Create, Unknown),
        at(10, 11, 1, Create, Done),
        at(12, 13, 2, Read, sum("a")),
    ]);
    // Nobody can have created it.
    bad("I4", &[at(10, 11, 1, Create, Exists)]);
    bad(
        "I4",
        &[at(0, 1, 0, Create, Done), at(2, 3, 1, Create, Done)],
    );
    // The first one, late, must not make another key.
    bad(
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
fn what_nobody_knows_may_happen_late_or_never() {
    let late = [
        at(0, 1, 0, Create, Done),
        at(2, 3, 0, Delete, Unknown),
        at(4, 5, 1, Read, sum("a")),
        at(6, 7, 1, Read, Absent),
        at(8, 9, 2, Create, Done),
    ];
    good(&late);
    good(&late[..3]);
    // But once.
    bad("I4", &[&late[..], &[at(10, 11, 2, Read, Absent)]].concat());
    // And not before it was asked for.
    bad(
        "I4",
        &[
            at(0, 1, 0, Create, Done),
            at(2, 3, 1, Read, Absent),
            at(4, 5, 0, Delete, Unknown),
        ],
    );
}

#[test]
fn a_node_may_be_late_but_never_goes_back() {
    let deleted = [
        at(0, 1, 0, Create, Done),
        at(2, 3, 0, Read, sum("a")),
        at(4, 5, 0, Delete, Done),
    ];
    // Another node has not heard of it yet.
    good(&[&deleted[..], &[at(6, 7, 1, Read, sum("a"))]].concat());
    // The one that was asked has.
    bad(
        "I4",
        &[&deleted[..], &[at(6, 7, 0, Read, sum("a"))]].concat(),
    );
    // Absence is proven: afterwards it knows, too.
    let known = [at(6, 7, 1, Read, Absent), at(8, 9, 1, Read, sum("a"))];
    bad("I4", &[&deleted[..], &known].concat());
    // Who says that a key exists, or makes one, has heard of all before.
    let created = [at(6, 7, 1, Create, Done), at(8, 9, 1, Read, sum("a"))];
    bad("I4", &[&deleted[..], &created].concat());
    // Absence is never told from memory.
    let again = [at(6, 7, 0, Create, Done), at(8, 9, 1, Read, Absent)];
    bad("I4", &[&deleted[..], &again].concat());
}

/// A node that was given an older disk is late again; absence it still has to prove.
#[test]
fn a_node_with_another_disk_has_forgotten_what_it_told() {
    let history = History::new();
    let ask = |call, answer| {
        history.note("k", 1, call, Instant::now(), answer);
        // Each comes after the one before.
        let told = history.began.elapsed();
        while history.began.elapsed() == told {}
    };
    ask(Create, Done);
    ask(Read, sum("a"));
    ask(Delete, Done);
    history.forget(1);
    ask(Read, sum("a"));
    assert_eq!(history.violations(), Vec::<String>::new());
    ask(Read, Absent);
    ask(Read, sum("a"));
    assert_eq!(history.violations().len(), 1);
}

#[test]
fn what_may_be_there_from_before_is_there_or_not() {
    for first in [sum("a"), Absent] {
        let history = History::new();
        history.may_have("k");
        history.note("k", 0, Read, Instant::now(), first.clone());
        assert_eq!(history.first_sum("k").is_some(), first != Absent);
        history.note("k", 0, Read, Instant::now(), sum("a"));
        assert_eq!(history.violations(), Vec::<String>::new());
        history.note("k", 0, LastRead, Instant::now(), sum("b"));
        assert_eq!(history.violations().len(), 1);
    }
}

/// After the loss of a majority, a name had one value on the disk that was left and a later one on a disk that was found.
#[test]
fn each_disk_from_before_may_have_another_value() {
    for disks in [1, 2] {
        let history = History::new();
        (0..disks).for_each(|_| history.may_have("k"));
        history.note("k", 0, Read, Instant::now(), sum("a"));
        history.note("k", 0, Delete, Instant::now(), Done);
        history.note("k", 0, Read, Instant::now(), sum("b"));
        let violations = usize::from(disks == 1);
        assert_eq!(history.violations().len(), violations, "{disks} disks");
    }
}

/// Recorded. Node 1 is about to tell of a deletion that others have built on already.
#[test]
fn a_node_may_be_late_until_it_has_told() {
    let recorded = [
        at(14704, 14930, 1, Import, Done),
        at(14915, 15110, 1, Delete, Done),
        at(14942, 15020, 2, Create, Done),
        at(15052, 15061, 1, Read, sum("a")),
        at(15212, 15213, 1, Read, sum("b")),
    ];
    good(&recorded);
    let late = at(15214, 15215, 1, Read, sum("a"));
    bad("I4", &[&recorded[..], &[late]].concat());
    let mut told = recorded.to_vec();
    told[1].end = 15051;
    bad("I4", &told);
}

#[test]
fn a_delete_deletes_something() {
    bad("I4", &[at(0, 1, 0, Delete, Done)]);
    good(&[at(0, 1, 0, Delete, Absent)]);
    bad(
        "I4",
        &[
            at(0, 1, 0, Create, Done),
            at(2, 3, 0, Delete, Absent),
            at(4, 5, 1, LastRead, sum("a")),
        ],
    );
}

#[test]
fn a_store_need_not_tell_whether_there_was_something_to_delete() {
    let deleted = [
        at(0, 1, 0, Delete, Gone),
        at(2, 3, 0, Create, Done),
        at(4, 5, 0, Delete, Gone),
        at(6, 7, 1, LastRead, Absent),
    ];
    good(&deleted);
    bad(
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
    good(&then(&[
        at(6, 7, 0, Create, ExistsOrCached),
        at(8, 9, 0, Create, Done),
    ]));
    bad("I4", &then(&[at(6, 7, 0, Create, Exists)]));
    // A server that knows of the deletion has dropped the key.
    bad("I4", &then(&[at(6, 7, 1, Create, ExistsOrCached)]));
    bad(
        "I4",
        &then(&[
            at(6, 7, 0, Read, Absent),
            at(8, 9, 0, Create, ExistsOrCached),
        ]),
    );
    bad("I4", &[at(0, 1, 0, Create, ExistsOrCached)]);
}

/// Recorded from servers into which a fault was planted, and cut to what matters; times are
/// milliseconds. See `src/docs/testing.md`.
#[test]
fn planted_faults_are_seen() {
    // A leader answered before a quorum had the entry, and lost its place.
    bad(
        "I3",
        &[
            at(82, 234, 0, Create, Done),
            at(5114, 5122, 0, Read, Absent),
            at(5122, 5126, 1, Read, Absent),
            at(5126, 5133, 2, Read, Absent),
        ],
    );
    bad(
        "I4",
        &[
            at(40, 50, 0, Read, Absent),
            at(67, 223, 1, Import, Done),
            at(78, 230, 0, Import, Done),
            at(4977, 4999, 2, Import, Done),
            at(5015, 5017, 2, Read, sum("a")),
        ],
    );
    // A miss was 404 without the read barrier, on a node that the others did not reach.
    bad(
        "I3",
        &[
            at(1573, 1592, 1, Create, Done),
            at(2115, 2118, 0, Read, Absent),
            at(4412, 4414, 1, Read, sum("a")),
            at(5929, 5930, 0, Read, sum("a")),
        ],
    );
    // A deletion of what was not there was said to have deleted it, because it was the second attempt.
    bad(
        "I4",
        &[
            at(89, 2009, 2, Create, Done),
            at(111, 2009, 2, Delete, Done),
            at(2089, 2089, 0, Read, sum("a")),
            at(2090, 2090, 2, LastRead, sum("a")),
        ],
    );
}

/// What a store with one order answers to operations that take up to `spread` before and after the
/// moment at which they take effect; `heard` of 100 are answered.
fn some_history(rng: &mut Rng, spread: usize, heard: usize) -> Vec<Event> {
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
fn whatever_a_correct_store_answers_is_good() {
    let mut rng = Rng::new(7);
    for _ in 0..300 {
        good(&some_history(&mut rng, 400, 85));
    }
}

#[test]
fn a_single_lie_is_found() {
    let mut rng = Rng::new(8);
    let mut lies = 0;
    for _ in 0..300 {
        let mut events = some_history(&mut rng, 40, 100);
        let index = rng.below(events.len());
        let lie = match (events[index].call, &events[index].answer) {
            (Create | Import, Done) => Exists,
            (Create | Import, _) | (Delete, Absent) => Done,
            (Delete, _) | (Read, Answer::Sum(_)) => Absent,
            // It may be shown from memory.
            _ => continue,
        };
        events[index].answer = lie;
        assert!(check(&events).is_err(), "{events:?}");
        lies += 1;
    }
    assert!(lies > 100, "{lies}");
}
