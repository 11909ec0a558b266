//! Tests that the problems of one client don't hide those of another.

use std::net::Ipv6Addr;

use keswick_telemetry::error_log::testing::capture_log_lines;

use super::log_limit::{LINES_PER_ADDRESS_MAX, LINES_PER_IDENTITY_MAX, PERIOD};
use super::recent::CLIENTS_PER_KIND_MAX;
use super::*;

fn identity(number: usize) -> Identity {
    Identity::from_spki(&number.to_be_bytes())
}

fn denial<'a>(identity: &'a Identity, topic: &'a str) -> ClientProblem<'a> {
    ClientProblem {
        kind: ClientProblemKind::Denied,
        identity,
        has_rights: true,
        ip: Some([192, 0, 2, 1].into()),
        topic,
        key: None,
        part: KeyPart::Unknown,
        message: "denied",
    }
}

#[test]
fn a_repetition_is_logged_once_an_hour_and_always_counted() {
    let (problems, client, now) = (ClientProblems::default(), identity(1), Instant::now());
    let logged =
        [now, now + PERIOD / 2, now + PERIOD].map(|at| problems.record(&denial(&client, "/a"), at));
    assert_eq!(logged, [true, false, true]);

    let (summaries, _left_out) = problems.summaries(now + PERIOD);
    assert_eq!(summaries[0].count, 3);

    // The summaries cover only the last hour, but the totals never expire.
    let (summaries, left_out) = problems.summaries(now + 2 * PERIOD);
    assert!(summaries.is_empty());
    assert_eq!(left_out, 0);
    assert!(problems.totals().contains(&("denied", 3)));
}

#[test]
fn the_limit_is_reported_and_applies_to_one_client_and_cause() {
    let (problems, client, now) = (ClientProblems::default(), identity(1), Instant::now());
    let lines = capture_log_lines(|_| {
        let logged =
            (0..2000).filter(|path| problems.record(&denial(&client, &path.to_string()), now));
        assert_eq!(logged.count(), LINES_PER_IDENTITY_MAX);
    });
    assert_eq!(lines.len(), 1, "{lines:?}");
    assert!(lines[0].contains(&format!("{client} has reached its limit")));
    assert!(problems.record(&denial(&identity(2), "/a"), now));
    let other_cause = ClientProblem {
        kind: ClientProblemKind::RemovedKey,
        ..denial(&client, "/a")
    };
    assert!(problems.record(&other_cause, now));
}

#[test]
fn a_host_with_ever_new_identities_hides_no_other_client() {
    let (problems, now) = (ClientProblems::default(), Instant::now());
    // Records a denial of identity `number`, which has its own address in the /64 `network`.
    let record = |network: u128, number: usize| {
        let client = identity(number);
        let ip = Ipv6Addr::from_bits(network << 64 | number as u128);
        problems.record(
            &ClientProblem {
                has_rights: false,
                ip: Some(ip.into()),
                ..denial(&client, "")
            },
            now,
        )
    };

    // A client with rights is denied once. Then a host in network 1 floods the server.
    assert!(problems.record(&denial(&identity(0), "/a"), now));
    let logged = (1..2 * ENTRIES_MAX).filter(|number| record(1, *number));
    assert_eq!(logged.count(), LINES_PER_ADDRESS_MAX);

    // A client in network 2 is still logged, apart from its repetition.
    assert_eq!([record(2, 9999), record(2, 9999)], [true, false]);

    // Both other clients come before the flood in the summaries.
    let (summaries, left_out) = problems.summaries(now);
    assert_eq!(summaries[0].client, identity(0).as_str());
    assert_eq!(summaries[1].client, identity(9999).as_str());

    // The flood has filled the table of clients without rights, and only a few are reported.
    assert_eq!(left_out, ENTRIES_MAX - CLIENTS_PER_KIND_MAX);
}

/// Clients without rights share their address's limit of log lines. An identity that this limit has
/// kept out of the log gets another chance at its 3rd, 10th, 30th and 100th attempt. Each of these
/// chances has its own limit of lines.
#[test]
fn floods_hide_no_client_that_retries_from_the_same_address() {
    let (problems, now) = (ClientProblems::default(), Instant::now());
    let record = |client: &Identity, topic: &str| {
        let problem = ClientProblem {
            has_rights: false,
            ..denial(client, topic)
        };
        problems.record(&problem, now)
    };

    // Use up the limits for clients without an identity, and for new identities.
    for number in 0..2 * LINES_PER_ADDRESS_MAX {
        record(&Identity::unknown(), &number.to_string());
    }
    let logged = (0..2 * LINES_PER_ADDRESS_MAX).filter(|number| record(&identity(*number), ""));
    assert_eq!(logged.count(), LINES_PER_ADDRESS_MAX);

    // A client that retries is logged at its third attempt.
    let logged = [(); 4].map(|()| record(&identity(9999), ""));
    assert_eq!(logged, [false, false, true, false]);

    // Use up the limit for third attempts too. A client is then logged at its tenth attempt.
    for number in 1000..1000 + 2 * LINES_PER_ADDRESS_MAX {
        for _ in 0..3 {
            record(&identity(number), "");
        }
    }
    let logged = (1..=40).filter(|_| record(&identity(8888), ""));
    assert_eq!(logged.collect::<Vec<_>>(), [10]);
}
