//! The links between machines, which delay, lose, repeat and reorder messages.

use std::cell::RefCell;
use std::ops::Range;

use super::timeline::{self, Millis, SECOND};
use crate::harness::random::rng::Rng;

/// Behaviour of the link from one machine to another.
#[derive(Clone, Debug)]
pub(crate) struct LinkQuality {
    /// Time that a message takes. Each message gets its own, so messages overtake each other.
    pub(crate) latency: Range<Millis>,
    pub(crate) bytes_per_milli: u64,
    pub(crate) lost_percent: usize,
    /// Share of the requests that arrive twice.
    pub(crate) repeated_percent: usize,
    /// Share of the messages that are held back for up to [`LATE_MESSAGE_DELAY_MAX`].
    pub(crate) late_percent: usize,
}

/// Longest time for which a link holds back a message.
pub(crate) const LATE_MESSAGE_DELAY_MAX: Millis = 8 * SECOND;

impl LinkQuality {
    /// Returns a link of 1 Gbit/s without faults.
    pub(crate) fn reliable(latency: Range<Millis>) -> Self {
        Self {
            latency,
            bytes_per_milli: 125_000,
            lost_percent: 0,
            repeated_percent: 0,
            late_percent: 0,
        }
    }
}

#[derive(Clone)]
struct Link {
    quality: LinkQuality,
    is_cut: bool,
    /// Time until which the link is busy with earlier messages.
    busy_until: Millis,
}

struct Network {
    rng: Rng,
    /// Links by the index of the sender, and then of the receiver.
    links: Vec<Vec<Link>>,
    /// Time at which the last message that was held back arrives.
    late_until: Option<Millis>,
}

thread_local! {
    static NETWORK: RefCell<Network> = RefCell::new(Network { rng: Rng::new(0), links: Vec::new(), late_until: None });
}

/// Connects `nodes` machines with links of the given quality.
pub(crate) fn create(nodes: usize, quality: LinkQuality, rng: Rng) {
    let link = Link {
        quality,
        is_cut: false,
        busy_until: 0,
    };
    NETWORK.set(Network {
        rng,
        links: vec![vec![link; nodes]; nodes],
        late_until: None,
    });
}

/// Cuts the links for which `is_cut(from, to)` is true, and repairs all others.
pub(crate) fn partition(mut is_cut: impl FnMut(usize, usize) -> bool) {
    for_each_link(|from, to, link| link.is_cut = from != to && is_cut(from, to));
}

/// Gives `quality` to the links for which `is_affected(from, to)` is true.
pub(crate) fn set_quality(quality: &LinkQuality, is_affected: impl Fn(usize, usize) -> bool) {
    for_each_link(|from, to, link| {
        if is_affected(from, to) {
            link.quality = quality.clone();
            link.busy_until = 0;
        }
    });
}

fn for_each_link(mut change: impl FnMut(usize, usize, &mut Link)) {
    NETWORK.with_borrow_mut(|network| {
        for (from, links) in network.links.iter_mut().enumerate() {
            for (to, link) in links.iter_mut().enumerate() {
                change(from, to, link);
            }
        }
    });
}

/// Returns whether a message that was held back has arrived within the last `period`, or will still arrive.
pub(crate) fn has_late_messages(period: Millis) -> bool {
    NETWORK.with_borrow(|network| {
        network
            .late_until
            .is_some_and(|until| timeline::now() <= until + period)
    })
}

/// Returns whether the next request from `from` to `to` arrives twice.
pub(super) fn is_repeated(from: usize, to: usize) -> bool {
    NETWORK.with_borrow_mut(|Network { rng, links, .. }| {
        rng.chance(links[from][to].quality.repeated_percent)
    })
}

/// Sends a message of `bytes` bytes. When it is due, calls `arrive` with whether it has arrived or was lost.
pub(super) fn send(from: usize, to: usize, bytes: usize, arrive: impl FnOnce(bool) + 'static) {
    let (delay, is_lost) = NETWORK.with_borrow_mut(
        |Network {
             rng,
             links,
             late_until,
         }| {
            let Link {
                quality,
                is_cut,
                busy_until,
            } = &mut links[from][to];
            *busy_until =
                (*busy_until).max(timeline::now()) + bytes as u64 / quality.bytes_per_milli;
            let mut delay = *busy_until - timeline::now() + rng.within(quality.latency.clone());
            if rng.chance(quality.late_percent) {
                delay += rng.within(0..LATE_MESSAGE_DELAY_MAX) >> rng.below(6);
                *late_until = (*late_until).max(Some(timeline::now() + delay));
            }
            (delay, *is_cut || rng.chance(quality.lost_percent))
        },
    );

    timeline::after(delay, move || {
        let is_cut = NETWORK.with_borrow(|network| network.links[from][to].is_cut);
        arrive(!is_lost && !is_cut);
    });
}
