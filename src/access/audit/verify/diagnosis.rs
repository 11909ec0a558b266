//! Classifies a break in the hash chain by reading the lines that follow it.
//!
//! Each line has a sequence number and the hash of the previous line. The *breaking line* is the
//! first one in which either doesn't fit. That line alone doesn't show the cause: it or its
//! predecessor may have been changed, or lines may have been removed, moved, or inserted from
//! another log. The *new chain* is the breaking line and the lines that follow it without a further
//! break.

use std::io;

use super::source::Source;
use super::{Position, Problem, ValidLine, VerificationFailure, finding};
use crate::audit::format::envelope::ChainedLine;
use crate::audit::format::line::Hash;

/// Evidence about a break in the hash chain, gathered from the lines after the break.
struct BreakEvidence {
    /// Whether the breaking line is unmodified, as shown by its hash in the next line. `None` if no
    /// readable line follows it.
    is_breaking_line_intact: Option<bool>,
    /// Whether the first signature in the new chain is valid. `None` if that chain has none.
    is_first_signature_valid: Option<bool>,
    /// Location of the audit record that was expected at the break, if it appears later in the
    /// file.
    expected_at: Option<Position>,
}

/// Builds the verification failure for a line whose sequence number or previous hash doesn't match
/// the `last` valid line. That breaking line is `text`, at the position `at`. `source` yields the
/// lines after it.
pub(super) fn broken_link(
    last: &ValidLine,
    at: &Position,
    text: &[u8],
    key: &[u8; 32],
    source: &mut Source,
) -> Box<VerificationFailure> {
    let expected = last.seq + 1;
    let Some(envelope) = ChainedLine::parse(text) else {
        let detail = "it is no record".to_owned();
        return finding(at, Some(expected), Problem::Changed, detail);
    };

    let seq = envelope.seq;
    // The hash is right, so only the sequence number was changed.
    if envelope.previous == last.hash {
        let detail = format!("its number is {seq}, and should be {expected}");
        return finding(at, Some(expected), Problem::Changed, detail);
    }

    let evidence = match collect_evidence(&envelope, expected, key, source) {
        Ok(evidence) => evidence,
        Err(error) => return finding(at, None, Problem::Unreadable, error.to_string()),
    };
    if evidence.is_first_signature_valid == Some(false) {
        let detail = "it and what follows are of another chain, or forged".to_owned();
        return finding(at, Some(seq), Problem::Spliced, detail);
    }

    // The sequence number is right, but the hash is not, so either the breaking line or the last
    // valid line was modified. If the line after the breaking line has a different hash for it, the
    // breaking line was modified. Otherwise its predecessor is reported.
    if seq == expected {
        let detail = "it is not what the next record says it was".to_owned();
        return match evidence.is_breaking_line_intact {
            Some(false) => finding(at, Some(seq), Problem::Changed, detail),
            Some(true) | None => finding(&last.at, Some(last.seq), Problem::Changed, detail),
        };
    }

    if seq < expected {
        let detail = format!("it comes after record {}", last.seq);
        return finding(at, Some(seq), Problem::Reordered, detail);
    }

    // Sequence numbers were skipped. The expected record either comes later, or is missing.
    if let Some(position) = evidence.expected_at {
        let detail = format!(
            "it should come before record {seq}, which is at line {}",
            at.line
        );
        return finding(&position, Some(expected), Problem::Reordered, detail);
    }

    let detail = if expected == seq - 1 {
        "it is missing before this line".to_owned()
    } else {
        format!(
            "records {expected} to {} are missing before this line",
            seq - 1
        )
    };
    finding(at, Some(expected), Problem::Dropped, detail)
}

/// Reads the lines after `breaking_line` until the evidence is complete. `expected` is the sequence
/// number that the breaking line should have had.
fn collect_evidence(
    breaking_line: &ChainedLine<'_>,
    expected: u64,
    key: &[u8; 32],
    source: &mut Source,
) -> io::Result<BreakEvidence> {
    let mut evidence = BreakEvidence {
        is_breaking_line_intact: None,
        is_first_signature_valid: breaking_line
            .kind
            .is_signed()
            .then(|| breaking_line.is_signed_by(key)),
        expected_at: None,
    };

    let is_expected_line_missing = breaking_line.seq != expected;

    // Sequence number and hash of the latest line of the new chain, or `None` once it breaks too.
    let mut new_chain_end: Option<(u64, Hash)> = Some((breaking_line.seq, breaking_line.hash()));
    while let Some(line) = source.next()? {
        let next = match ChainedLine::parse(line.text) {
            Some(next) if line.is_ended => next,
            _ => {
                new_chain_end = None;
                continue;
            }
        };

        // Follow the new chain. Only its first link and its first signature count as evidence.
        if let Some((seq, hash)) = new_chain_end {
            let follows = next.seq == seq + 1 && next.previous == hash;
            evidence
                .is_breaking_line_intact
                .get_or_insert(next.previous == hash);
            new_chain_end = follows.then(|| (next.seq, next.hash()));
            if follows && next.kind.is_signed() && evidence.is_first_signature_valid.is_none() {
                evidence.is_first_signature_valid = Some(next.is_signed_by(key));
            }
        }

        // Look for the expected line, which may only have been moved.
        if is_expected_line_missing && next.seq == expected {
            evidence.expected_at = Some(line.at.clone());
        }

        let is_signature_settled =
            evidence.is_first_signature_valid.is_some() || new_chain_end.is_none();
        let is_still_searching = is_expected_line_missing && evidence.expected_at.is_none();
        if is_signature_settled && !is_still_searching {
            break;
        }
    }

    Ok(evidence)
}
