//! Compares the clocks of the nodes with the dates of new certificates.

use keswick_base::clock::Timestamp;
use keswick_crypto::tls::authority::Authority;
use keswick_crypto::tls::certificate::{CLOCK_SKEW_ALLOWANCE, validity};

use crate::DeploymentError;
use crate::directory::comparison::Comparison;
use crate::directory::refused;

/// Returns a warning if the clock of a node is far from the local one, which dates the
/// certificates.
pub(super) fn clock_warning(comparison: &Comparison) -> Option<String> {
    let now = Timestamp::now().seconds;
    let (name, time) = node_clocks(comparison)
        .find(|(_, time)| time.abs_diff(now) > CLOCK_SKEW_ALLOWANCE.as_secs())?;

    Some(format!(
        "this machine's clock shows {}, but that of {name} shows {}. Correct the wrong clock \
         before you deploy or distribute any file. If it is this machine's, repeat this command, \
         and discard a new authority first with '--cancel'",
        Timestamp::from_seconds(now),
        Timestamp::from_seconds(time)
    ))
}

/// Fails if the `next` authority is not valid yet for a node, which would serve its certificate
/// after a restart.
pub(super) fn check_is_valid_for_nodes(
    next: &Authority,
    comparison: &Comparison,
) -> Result<(), DeploymentError> {
    let start = validity(next.certificate()).map_or(i64::MIN, |period| *period.start());
    match node_clocks(comparison).find(|(_, time)| *time < start) {
        None => Ok(()),
        Some((name, time)) => Err(refused(&format!(
            "the new authority is not valid before {}, but the clock of {name} shows {}. If that \
             is right, use '--cancel', and then '--new-authority'",
            Timestamp::from_seconds(start),
            Timestamp::from_seconds(time)
        ))),
    }
}

/// Returns the name and the Unix time of each node that has responded.
fn node_clocks(comparison: &Comparison) -> impl Iterator<Item = (&String, i64)> {
    comparison
        .cluster
        .iter()
        .flat_map(|cluster| &cluster.reports)
        .filter_map(|(name, report)| Some((name, report.time?)))
}
