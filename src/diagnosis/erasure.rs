//! Says where deleted keys may still be.

use crate::finding::Finding;
use crate::finding::Severity::Note;
use crate::observations::Observations;

pub(crate) fn findings(observed: &Observations<'_>) -> Vec<Finding> {
    scheduled(observed)
        .into_iter()
        .chain(unfinished(observed))
        .chain(other_copies(observed))
        .collect()
}

fn scheduled(observed: &Observations<'_>) -> Option<Finding> {
    let hours = observed
        .members()
        .filter_map(|(_, facts)| facts.secrets.as_ref()?.erasure_in_hours)
        .min()?;

    Some(Finding::new(
        Note,
        "erasure_scheduled",
        format!("deleted or expired keys stay in the members' databases for up to {hours} h"),
        "to erase them now, run 'kes cluster erase'",
    ))
}

fn unfinished(observed: &Observations<'_>) -> Option<Finding> {
    // With several root keys, the findings about the rotation cover the old records.
    let members = observed.members().filter(|(_, facts)| {
        facts
            .secrets
            .as_ref()
            .is_some_and(|own| own.has_old_records && own.root_keys.loaded.len() == 1)
    });

    let finding = Finding::new(
        Note,
        "erasure_unfinished",
        "the data directory may still have purged keys, or records of a former root key",
        "if this lasts, a voter is down or a copy is left; see 'Remove a key for good' in \
         use/keys.md",
    );
    Some(finding.on(members.map(|(name, _)| name))).filter(|finding| !finding.nodes.is_empty())
}

fn other_copies(observed: &Observations<'_>) -> Vec<Finding> {
    observed
        .members()
        .filter(|(_, facts)| !facts.other_copies.is_empty())
        .map(|(name, facts)| {
            let message = format!(
                "keys that were deleted may still be in {}",
                facts.other_copies.join(", ")
            );
            let action = "see 'Remove a key for good' in use/keys.md before you delete such a copy";
            Finding::new(Note, "other_copies", message, action).on([name])
        })
        .collect()
}
