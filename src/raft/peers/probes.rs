//! Periodically measures the round-trip time to each other member, records how long its process was
//! paused, and logs if its clock differs. Also determines the time on which a majority of the
//! members agrees.
//!
//! A *clock probe* is one call that requests a member's clock. A process is *paused* while it
//! doesn't run at all, for example because its virtual machine is suspended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use keswick_base::clock::Timestamp;
use keswick_base::limits::CLOCK_DIFFERENCE_MAX;
use keswick_base::text::duration::display_seconds;
use keswick_wire::diagnosis::ReportScope;
use tokio::time::{Instant, sleep};

use crate::limits::DESCRIBE_TIMEOUT;
use crate::peers::Peers;
use crate::view::MemberView;

/// How often the other members are probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Number of consecutive probes whose shortest time counts as the round-trip time. A busy processor
/// delays single probes.
const SAMPLES: usize = 4;

/// How long the report about a member's pauses is used after the member has stopped responding.
const PAUSE_REPORT_LIFETIME: Duration = Duration::from_secs(2 * 60);

/// The durations of the latest consecutive probes of each member, newest first.
#[derive(Default)]
pub(crate) struct RoundTrips(BTreeMap<String, Vec<Duration>>);

/// The latest report of each member about how long its process was paused, by member name. A
/// diagnosis uses it for a member that can't respond because it is paused again.
#[derive(Default)]
pub(crate) struct ReportedPauses(BTreeMap<String, PauseReport>);

#[derive(Clone, Copy)]
struct PauseReport {
    paused_seconds: u64,
    arrived_at: Instant,
}

impl ReportedPauses {
    /// Returns the seconds for which the member `name` was paused, or 0 without a recent report.
    pub(crate) fn seconds_of(&self, name: &str) -> u64 {
        self.0.get(name).map_or(0, |report| report.paused_seconds)
    }

    /// Returns the reports after another round of probes.
    fn with_probes(&self, probes: &[Probe], now: Instant) -> Self {
        let mut reports = self.0.clone();
        reports.retain(|_, report| now - report.arrived_at < PAUSE_REPORT_LIFETIME);
        for probe in probes {
            let report = PauseReport {
                paused_seconds: probe.paused_seconds,
                arrived_at: now,
            };
            reports.insert(probe.member.clone(), report);
        }
        Self(reports)
    }
}

/// Result of a probe to which a member has responded.
struct Probe {
    member: String,
    round_trip: Duration,
    /// Unix time on this node when the response arrived.
    own_time: i64,
    /// Unix time that the member reported.
    member_time: i64,
    paused_seconds: u64,
}

impl RoundTrips {
    /// Returns the round-trip time in milliseconds of each member that has enough samples.
    pub(crate) fn shortest_ms(&self) -> BTreeMap<String, u64> {
        self.0
            .iter()
            .filter(|(_, times)| times.len() == SAMPLES)
            .filter_map(|(name, times)| {
                Some((
                    name.clone(),
                    times.iter().min()?.as_millis().try_into().ok()?,
                ))
            })
            .collect()
    }

    /// Returns the samples after another round of probes. Drops the members that didn't respond.
    fn with_probes(&self, probes: &[Probe]) -> Self {
        let samples = probes.iter().map(|probe| {
            let earlier = self.0.get(&probe.member).into_iter().flatten().copied();
            let times = std::iter::once(probe.round_trip).chain(earlier);
            (probe.member.clone(), times.take(SAMPLES).collect())
        });
        Self(samples.collect())
    }
}

impl Probe {
    /// Logs when the member's clock begins or ceases to differ. `differing` has the members that
    /// were logged as differing.
    fn log_clock_change(&self, differing: &mut BTreeSet<String>) {
        let name = &self.member;
        let limit = CLOCK_DIFFERENCE_MAX.as_secs();
        let difference = self.member_time.abs_diff(self.own_time);
        // `insert` and `remove` return whether they have changed the set, so each change is logged
        // once. The lower limit for agreement keeps a clock near the limit from flooding the log.
        if difference > limit && differing.insert(name.clone()) {
            tracing::warn!(
                "the clocks of {name} ({}) and of this node ({}) differ by {}; synchronize them \
                 (NTP)",
                Timestamp::from_seconds(self.member_time),
                Timestamp::from_seconds(self.own_time),
                display_seconds(difference)
            );
        } else if difference < limit / 2 && differing.remove(name) {
            tracing::info!("the clocks of {name} and of this node agree again");
        }
    }
}

/// The time by the clocks of the members.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MembersTime {
    /// Unix time of a majority of the members, or without one the latest time of any member.
    pub seconds: i64,
    /// Whether the clocks of a majority agree. One clock alone is no majority.
    pub has_majority: bool,
}

impl MembersTime {
    /// Combines the `times` that the responding members have reported. `members` is the size of the
    /// cluster.
    fn combine(times: &[i64], members: usize) -> Self {
        let count_agreeing = |time: i64| {
            times
                .iter()
                .filter(|other| other.abs_diff(time) <= CLOCK_DIFFERENCE_MAX.as_secs())
                .count()
        };
        // A clock always agrees with itself, so it takes at least two.
        let majority = (members / 2 + 1).max(2);
        let majority_time = times.iter().find(|time| count_agreeing(**time) >= majority);
        Self {
            seconds: majority_time
                .or(times.iter().max())
                .copied()
                .unwrap_or_default(),
            has_majority: majority_time.is_some(),
        }
    }

    /// Like [`Self::combine`], but allows for a jump of this node's clock. The first of the `times`
    /// is this node's.
    ///
    /// A node whose clock has jumped can't open connections, because certificates appear invalid to
    /// it. It may then reach too few members for a majority that agrees without it. If no majority
    /// agrees, this function therefore replaces the node's time with `monotonic_time`, the last
    /// known Unix time advanced by the monotonic clock, and tries again. It does so only in a
    /// cluster of three or more members.
    fn combine_despite_clock_jump(
        mut times: Vec<i64>,
        monotonic_time: Option<i64>,
        members: usize,
    ) -> Self {
        let by_clocks = Self::combine(&times, members);
        if by_clocks.has_majority || members <= 2 {
            return by_clocks;
        }
        let Some(own) = monotonic_time else {
            return by_clocks;
        };

        times[0] = own;
        let corrected = Self::combine(&times, members);
        if corrected.has_majority {
            corrected
        } else {
            by_clocks
        }
    }
}

/// A Unix time that a majority has confirmed, or else this node's time at its start.
#[derive(Clone, Copy)]
pub(crate) struct KnownTime {
    seconds: i64,
    known_at: Instant,
}

impl KnownTime {
    fn new(seconds: i64) -> Self {
        let known_at = Instant::now();
        Self { seconds, known_at }
    }

    /// Returns the present Unix time by the monotonic clock.
    fn now(self) -> i64 {
        let elapsed = self.known_at.elapsed().as_secs();
        self.seconds.saturating_add_unsigned(elapsed)
    }
}

impl Peers {
    /// Queries the clocks of the other members until a majority agrees. `wall_clock` returns this
    /// node's time.
    pub async fn time(&self, wall_clock: fn() -> Timestamp) -> MembersTime {
        let view = self.local.view();
        let mut probes = view
            .other_members()
            .map(|member| self.probe_member(member, wall_clock))
            .collect::<FuturesUnordered<_>>();

        let mut times = vec![wall_clock().seconds];
        while !MembersTime::combine(&times, view.members.len()).has_majority
            && let Some(probe) = probes.next().await
        {
            times.extend(probe.map(|probe| probe.member_time));
        }

        let monotonic_time = self.known_time.load().map(KnownTime::now);
        MembersTime::combine_despite_clock_jump(times, monotonic_time, view.members.len())
    }

    /// Probes the other members periodically. Publishes their round-trip times, their pauses and
    /// the time on which a majority agrees, and logs clocks that differ. `wall_clock` returns this
    /// node's time. Never returns.
    pub async fn watch_clocks_and_round_trips(self: Arc<Self>, wall_clock: fn() -> Timestamp) {
        let remember = |seconds| self.known_time.publish(Some(KnownTime::new(seconds)));
        remember(wall_clock().seconds);

        let mut differing = BTreeSet::new();
        loop {
            sleep(PROBE_INTERVAL).await;

            let view = self.local.view();
            let probes = view
                .other_members()
                .map(|member| self.probe_member(member, wall_clock));
            let probes = join_all(probes)
                .await
                .into_iter()
                .flatten()
                .collect::<Vec<_>>();

            differing.retain(|name: &String| view.member(name).is_some());
            for probe in &probes {
                probe.log_clock_change(&mut differing);
            }

            let times = probes
                .iter()
                .map(|probe| probe.member_time)
                .chain([wall_clock().seconds])
                .collect::<Vec<_>>();
            let time = MembersTime::combine(&times, view.members.len());
            if time.has_majority {
                remember(time.seconds);
            }

            let round_trips = &self.round_trips;
            round_trips.publish(round_trips.load().with_probes(&probes));
            let pauses = &self.reported_pauses;
            pauses.publish(pauses.load().with_probes(&probes, Instant::now()));
        }
    }

    /// Probes one member. Returns `None` if it doesn't respond in time.
    async fn probe_member(
        &self,
        member: &MemberView,
        wall_clock: fn() -> Timestamp,
    ) -> Option<Probe> {
        let began = Instant::now();
        let report = self
            .dialer
            .report(
                member.id,
                &member.member,
                ReportScope::Clock,
                DESCRIBE_TIMEOUT,
            )
            .await?;

        let probe = Probe {
            member_time: report.time?,
            paused_seconds: report.paused_seconds,
            own_time: wall_clock().seconds,
            round_trip: began.elapsed(),
            member: member.member.name.clone(),
        };
        // If this process was suspended during the call, the member's time is outdated.
        (probe.round_trip <= DESCRIBE_TIMEOUT).then_some(probe)
    }
}

#[cfg(test)]
mod tests {
    use keswick_telemetry::error_log::testing::capture_log_lines;

    use super::*;

    fn probe(millis: u64, member_time: i64) -> Probe {
        Probe {
            member: "node2".to_owned(),
            round_trip: Duration::from_millis(millis),
            own_time: 0,
            member_time,
            paused_seconds: 7,
        }
    }

    #[test]
    fn a_node_whose_clock_has_jumped_agrees_with_the_one_member_that_it_reaches() {
        // The true time is 100. This node's clock, the first of the `times`, has jumped to 9000.
        let combine = |times: &[i64], monotonic_time, members| {
            MembersTime::combine_despite_clock_jump(times.to_vec(), Some(monotonic_time), members)
        };
        let agreed = |seconds| MembersTime {
            seconds,
            has_majority: true,
        };
        let disputed = |seconds| MembersTime {
            seconds,
            has_majority: false,
        };

        // The monotonic time agrees with the one other member that responds.
        assert_eq!(combine(&[9000, 100], 101, 3), agreed(101));
        // The monotonic time is wrong too.
        assert_eq!(combine(&[9000, 100], 9000, 3), disputed(9000));
        // No other member responds.
        assert_eq!(combine(&[9000], 100, 3), disputed(9000));
        // The cluster has only two members.
        assert_eq!(combine(&[9000, 100], 100, 2), disputed(9000));
        // A majority has the later time, so the monotonic time is not used.
        assert_eq!(combine(&[9000, 100, 9000], 100, 3), agreed(9000));
    }

    #[test]
    fn only_consecutive_slow_probes_make_a_slow_round_trip() {
        let mut trips = RoundTrips::default();
        let shortest = [900, 2, 400, 300, 500, 600].map(|millis| {
            trips = trips.with_probes(&[probe(millis, 0)]);
            trips.shortest_ms().get("node2").copied()
        });
        assert_eq!(shortest, [None, None, None, Some(2), Some(2), Some(300)]);
    }

    #[test]
    fn the_pauses_of_a_silent_member_are_kept_for_a_limited_time() {
        let now = Instant::now();
        let reported = ReportedPauses::default().with_probes(&[probe(1, 0)], now);
        let seconds = [PROBE_INTERVAL, PAUSE_REPORT_LIFETIME]
            .map(|later| reported.with_probes(&[], now + later).seconds_of("node2"));
        assert_eq!(seconds, [7, 0]);
    }

    #[test]
    fn a_differing_clock_is_logged_once_with_both_times() {
        let lines = capture_log_lines(|_| {
            let mut differing = BTreeSet::new();
            for time in [1, 10_800, 10_800, 30, 31, 0, 0] {
                probe(1, time).log_clock_change(&mut differing);
            }
        });
        assert_eq!(lines.len(), 2, "{lines:?}");
        let text =
            "node2 (1970-01-01T03:00:00Z) and of this node (1970-01-01T00:00:00Z) differ by 3h0m0s";
        assert!(
            lines[0].contains(text) && lines[1].contains("agree again"),
            "{lines:?}"
        );
    }
}
