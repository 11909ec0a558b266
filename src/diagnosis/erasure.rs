//! Findings about the places where deleted keys may still be stored.

use crate::finding::Finding;
use crate::finding::Severity::Note;
use crate::observations::Observations;

pub(crate) fn findings(observations: &Observations<'_>) -> Vec<Finding> {
    scheduled_erasure(observations)
        .into_iter()
        .chain(unfinished_erasure(observations))
        .chain(other_copies(observations))
        .collect()
}

fn scheduled_erasure(observations: &Observations<'_>) -> Option<Finding> {
    let hours = observations
        .members()
        .filter_map(|(_, facts)| facts.secrets.as_ref()?.erasure_in_hours)
        .min()?;

    Some(
        Finding::new(
            Note,
            "erasure_scheduled",
            format!("deleted or expired keys stay in the members' databases for up to {hours} h"),
            "to erase them now, run 'kes cluster erase'",
        )
        .routine(),
    )
}

/// Reports the members that have yet to erase old records (`keswick_storage::OldRecordLocation`)
/// from their disk.
fn unfinished_erasure(observations: &Observations<'_>) -> Option<Finding> {
    let members = observations.members().filter(|(_, facts)| {
        facts.secrets.as_ref().is_some_and(|secrets| {
            // A member with several root keys is in the middle of a root key rotation, which has
            // its own finding.
            let has_one_root_key = secrets.root_keys.loaded.len() == 1;
            secrets.has_old_records && has_one_root_key
        })
    });

    let finding = Finding::new(
        Note,
        "erasure_unfinished",
        "the data directory may still have purged keys, or records of a former root key",
        "if this lasts, a voter is down or a copy is left; see 'Remove a key for good' in \
         use/keys.md",
    );
    let finding = finding.on(members.map(|(name, _)| name));
    (!finding.nodes.is_empty()).then_some(finding)
}

fn other_copies(observations: &Observations<'_>) -> Vec<Finding> {
    observations
        .members()
        .filter(|(_, facts)| !facts.other_copies.is_empty())
        .map(|(name, facts)| {
            let message = format!(
                "keys that were deleted may still be in {}",
                facts.other_copies.join(", ")
            );
            let action = "see 'Remove a key for good' in use/keys.md before you delete such a copy";
            Finding::new(Note, "other_copies", message, action)
                .routine()
                .on([name])
        })
        .collect()
}
