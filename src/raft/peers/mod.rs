//! What this node knows about the other members, and how it asks them.

mod disk_space;
pub(crate) mod keystore_probe;
pub(crate) mod memory;
pub(crate) mod probes;
pub(crate) mod reports;
pub(crate) mod settings;
mod sites;
pub(crate) mod snapshot_status;
pub(crate) mod survey;
pub(crate) mod wait_applied;
pub(crate) mod withdrawals;

use std::sync::{Arc, OnceLock};

use keswick_base::tasks::published::Published;

use crate::local_node::LocalNode;
use crate::messages::SnapshotStatus;
use crate::peers::keystore_probe::ProbeHandler;
use crate::peers::probes::{KnownTime, ReportedPauses, RoundTrips};
use crate::peers::settings::LastReports;
use crate::peers::sites::MissingEntries;
use crate::peers::snapshot_status::SnapshotFileSource;
use crate::peers::withdrawals::Checkpoints;
use crate::transport::dial::Dialer;

/// Queries the other members, and remembers their reports.
pub struct Peers {
    local: Arc<LocalNode>,
    pub(crate) dialer: Dialer,
    /// Whether this node can take part in a key migration. Reported to other nodes.
    pub(crate) can_migrate: Published<bool>,
    /// This node's part in writing scheduled snapshot files.
    pub(crate) snapshot_status: Published<Option<SnapshotStatus>>,
    /// Provides this node's scheduled snapshot files. Set once, after the start.
    pub(crate) snapshot_files: OnceLock<Box<dyn SnapshotFileSource>>,
    /// Bytes of memory that this node may use, or `None` if it knows of no limit.
    pub(crate) memory_limit: Published<Option<u64>>,
    /// The settings and progress that each member reported in its last response.
    last_reports: LastReports,
    /// Durations of the latest clock probes of each member.
    pub(crate) round_trips: Published<RoundTrips>,
    /// How long each member's process was paused, for example in a suspended virtual machine.
    reported_pauses: Published<ReportedPauses>,
    /// The Unix time that a majority last confirmed, or else this node's time at its start. `None`
    /// until the clock probes begin.
    known_time: Published<Option<KnownTime>>,
    /// How far this node's state had progressed at earlier times. Gives the age of a change.
    checkpoints: Checkpoints,
    /// For each [site](keswick_state_machine::Sites) that lags behind this node, a log entry that
    /// it lacks, and since when.
    missing_entries: Published<MissingEntries>,
    /// Handles other nodes' checks that this node uses the same external keystore.
    keystore_probe: OnceLock<ProbeHandler>,
}

impl Peers {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        dialer: Dialer,
        can_migrate: Published<bool>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: Arc::clone(local),
            dialer,
            can_migrate,
            snapshot_status: Published::new(None),
            snapshot_files: OnceLock::new(),
            // The first report needs the limit too, or the other members would forget it.
            memory_limit: Published::new(keswick_base::memory::limit()),
            last_reports: LastReports::default(),
            round_trips: Published::new(RoundTrips::default()),
            reported_pauses: Published::new(ReportedPauses::default()),
            known_time: Published::new(None),
            checkpoints: Checkpoints::default(),
            missing_entries: Published::new(MissingEntries::new()),
            keystore_probe: OnceLock::new(),
        })
    }
}
