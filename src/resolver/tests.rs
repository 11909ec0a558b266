//! Tests the resolver with lookups whose results and times the test decides.
//!
//! Each call of `resolve` starts a lookup, unless one is running. With `Plain`, the call waits for
//! that lookup and returns its result. With `Tls`, it returns the earlier addresses, if there are
//! any, when the lookup fails or takes more than a moment. The lookup continues in the background.
//!
//! A lookup blocks until the test sends its result, and fails once the sender is dropped. Hosts are
//! written as the last byte of a loopback address: `respond(&responses, &[1])` makes the next
//! lookup return 127.0.0.1, and `address(1, 7)` is 127.0.0.1:7.

use std::io;
use std::net::SocketAddr;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};

use futures_util::FutureExt as _;
use keswick_base::testing::polling::WAIT_TIMEOUT;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

use crate::Security::{Plain, Tls};
use crate::name::LookupFn;
use crate::resolver::NAMES_MAX;
use crate::{LookupError, Resolver, split_address};

type Responses = Sender<io::Result<Vec<SocketAddr>>>;

/// Returns a lookup that blocks until the test sends its result.
fn scripted_lookup() -> (LookupFn, Responses) {
    let (responses, receiver) = channel();
    let receiver = Mutex::new(receiver);
    let lookup = move |_: &str| {
        let response = receiver.lock().expect("a lock").recv();
        response.map_err(io::Error::other)?
    };
    (Arc::new(lookup), responses)
}

fn address(host: u8, port: u16) -> SocketAddr {
    ([127, 0, 0, host], port).into()
}

fn respond(responses: &Responses, hosts: &[u8]) {
    let addresses = hosts.iter().map(|host| address(*host, 0)).collect();
    responses.send(Ok(addresses)).expect("sent");
}

/// Returns a port at which 127.0.0.1 drops all connection requests until the second value is
/// dropped.
async fn silent_port() -> (u16, impl Sized) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(address(1, 0)).expect("a port");
    let silent = socket.local_addr().expect("an address");

    // Fill the listener's queue. The kernel then drops further requests, as a firewall does.
    let listener = socket.listen(0).expect("a listener");
    let queued = TcpStream::connect(silent).await.expect("a connection");
    (silent.port(), (listener, queued))
}

async fn connected_address(resolver: &Resolver, port: u16) -> io::Result<SocketAddr> {
    timeout(WAIT_TIMEOUT, resolver.connect("a", port, Tls))
        .await??
        .peer_addr()
}

#[tokio::test]
async fn callers_that_give_up_share_one_lookup_whose_result_later_calls_use() {
    let (lookup, responses) = scripted_lookup();
    let resolver = Resolver::new(Arc::clone(&lookup));

    // Each caller polls once and gives up.
    for _ in 0..100 {
        assert!(resolver.resolve("a", 7, Tls).now_or_never().is_none());
    }
    assert_eq!(
        Arc::strong_count(&lookup),
        3,
        "the test, the resolver and one thread"
    );
    assert_eq!(
        resolver.explain("a", "timed out".to_owned()),
        "timed out; the lookup of the name 'a' has not finished"
    );

    // Let the lookup finish. `prefetch` waits for it without starting another one.
    respond(&responses, &[1]);
    resolver.prefetch(&["a"]).await;

    // These calls start a new lookup that never finishes, and return the earlier addresses.
    assert_eq!(resolver.resolve("a", 7, Tls).await, Ok(vec![address(1, 7)]));
    assert_eq!(
        resolver.resolve_blocking("a", 8, Tls),
        Ok(vec![address(1, 8)])
    );
    assert_eq!(resolver.error_of("a"), None);
}

#[tokio::test]
async fn a_failed_lookup_is_an_error_only_without_earlier_addresses() {
    let (lookup, responses) = scripted_lookup();
    let resolver = Resolver::new(lookup);
    responses
        .send(Err(io::Error::other("unknown")))
        .expect("sent");
    let error = resolver
        .resolve_blocking("a", 7, Tls)
        .expect_err("no address");
    assert_eq!(
        error.to_string(),
        "the lookup of the name 'a' has failed: unknown"
    );
    // `explain` doesn't repeat a cause that the message already has.
    assert_eq!(resolver.explain("a", error.to_string()), error.to_string());

    respond(&responses, &[1]);
    assert_eq!(resolver.resolve("a", 7, Tls).await, Ok(vec![address(1, 7)]));

    // All further lookups fail. Repeat the call until a failure has been recorded: it must return
    // the earlier address every time.
    drop(responses);
    while resolver.error_of("a").is_none() {
        assert_eq!(resolver.resolve("a", 7, Tls).await, Ok(vec![address(1, 7)]));
    }
    assert_eq!(resolver.warnings().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn without_tls_only_the_current_lookup_counts() {
    let (lookup, responses) = scripted_lookup();
    let resolver = Resolver::new(lookup);
    respond(&responses, &[1]);
    assert_eq!(
        resolver.resolve("a", 7, Plain).await,
        Ok(vec![address(1, 7)])
    );

    let slow = timeout(WAIT_TIMEOUT, resolver.resolve("a", 7, Plain)).await;
    assert!(slow.is_err(), "{slow:?}");

    drop(responses);
    assert!(resolver.resolve("a", 7, Plain).await.is_err());
    assert!(resolver.resolve_blocking("a", 7, Plain).is_err());
    assert_eq!(resolver.resolve("a", 7, Tls).await, Ok(vec![address(1, 7)]));
}

#[test]
fn with_tls_a_missing_address_family_stays_the_last_choice() {
    let (lookup, responses) = scripted_lookup();
    let resolver = Resolver::new(lookup);
    let ipv6 = SocketAddr::from((std::net::Ipv6Addr::LOCALHOST, 7));

    for (lookup_result, with_tls) in [
        (vec![address(1, 7), ipv6], vec![address(1, 7), ipv6]),
        (vec![ipv6], vec![ipv6, address(1, 7)]),
        (vec![ipv6], vec![ipv6, address(1, 7)]),
        (vec![address(2, 7)], vec![address(2, 7), ipv6]),
    ] {
        // Each of the two calls below starts its own lookup.
        for _ in 0..2 {
            responses.send(Ok(lookup_result.clone())).expect("sent");
        }
        assert_eq!(resolver.resolve_blocking("a", 7, Plain), Ok(lookup_result));
        assert_eq!(resolver.resolve_blocking("a", 7, Tls), Ok(with_tls));
    }
}

#[tokio::test]
async fn a_prefetch_starts_all_lookups_and_needs_only_one_address() {
    let (lookup, _responses) = scripted_lookup();
    let resolver = Resolver::new(lookup);

    // The IP address needs no lookup, so the prefetch returns at once. It still starts the lookup
    // of "a".
    assert!(resolver.prefetch(&["[::1]", "a"]).now_or_never().is_some());
    assert_eq!(
        resolver.error_of("a"),
        Some(LookupError::Unfinished("a".to_owned()))
    );

    // Without a known address, the prefetch waits.
    assert!(resolver.prefetch(&["a"]).now_or_never().is_none());
}

#[tokio::test]
async fn the_number_of_names_and_threads_is_bounded() {
    let (lookup, responses) = scripted_lookup();
    let resolver = Resolver::new(lookup);
    respond(&responses, &[1]);
    resolver.resolve("idle", 7, Tls).await.expect("an address");

    // Fill the table with lookups that never finish. The last one evicts the name "idle".
    for number in 0..NAMES_MAX {
        assert!(
            resolver
                .resolve(&format!("host{number}"), 7, Tls)
                .now_or_never()
                .is_none()
        );
    }

    // A name whose lookup is running can't be evicted, so "idle" can't return to the table.
    let error = resolver
        .resolve("idle", 7, Tls)
        .await
        .expect_err("no space for the evicted name");
    assert!(error.to_string().contains("too many lookups"), "{error}");
}

#[tokio::test]
async fn a_silent_or_closed_address_does_not_hide_the_next_one() {
    let (port, _silent) = silent_port().await;
    let _open = TcpListener::bind(address(3, port)).await.expect("a port");

    // Host 1 drops connection requests, host 2 refuses them, and host 3 accepts them.
    for (hosts, expected) in [
        ([1, 2, 3], Ok(address(3, port))),
        ([2, 2, 2], Err(io::ErrorKind::ConnectionRefused)),
    ] {
        let (lookup, responses) = scripted_lookup();
        respond(&responses, &hosts);
        let result = connected_address(&Resolver::new(lookup), port).await;
        assert_eq!(result.map_err(|error| error.kind()), expected);
    }
}

#[tokio::test]
async fn a_host_that_moves_is_found_during_an_attempt_at_its_former_address() {
    let (port, _silent) = silent_port().await;
    let _moved = TcpListener::bind(address(2, port)).await.expect("a port");

    // The first lookup returns the former address, at which the connection attempt hangs. The
    // second lookup fails, which must not end the search. The third returns the new address.
    let (lookup, responses) = scripted_lookup();
    respond(&responses, &[1]);
    responses
        .send(Err(io::Error::other("unknown")))
        .expect("sent");
    respond(&responses, &[2]);

    let result = connected_address(&Resolver::new(lookup), port).await;
    assert_eq!(result.expect("a connection"), address(2, port));
}

#[test]
fn an_address_needs_a_port() {
    assert_eq!(split_address("a:7").ok(), Some(("a", 7)));
    assert_eq!(split_address("[fe80::1%2]:7").ok(), Some(("fe80::1%2", 7)));
    assert!(split_address("a").is_err() && split_address("a:65536").is_err());
}
