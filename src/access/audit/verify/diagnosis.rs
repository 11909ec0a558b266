//! Classifies a break in the hash chain by reading the lines that follow it.
//!
//! Each line has a sequence number and the hash of the previous line. The *breaking line* is the
//! first one in which either doesn't fit. That line alone doesn't show the cause: it or its
//! predecessor may have been changed, or lines may have been removed, moved, or inserted from
//! another log.

use std::io;

use super::source::Source;
use super::{Position, Problem, ValidLine, VerificationFailure, finding};
use crate::audit::format::envelope::ChainedLine;
use crate::audit::format::line::Hash;

/// Evidence about a break in the hash chain, gathered from the lines after the break.
struct BreakEvidence {
    /// Whether the next line has the hash of the line that breaks the chain, which shows that the
    /// latter is unmodified. `None` if no readable line follows it.
    is_confirmed: Option<bool>,
    /// Whether the first signature is valid among the breaking line and the lines that link to it
    /// without a further break. `None` if none of these lines is signed.
    is_signed: Option<bool>,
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
    if evidence.is_signed == Some(false) {
        let detail = "it and what follows are of another chain, or forged".to_owned();
        return finding(at, Some(seq), Problem::Spliced, detail);
    }

    // The sequence number is right, but the hash is not, so either the breaking line or the last
    // valid line was modified. If the line after the breaking line has a different hash for it, the
    // breaking line was modified. Otherwise its predecessor is reported.
    if seq == expected {
        let detail = "it is not what the next record says it was".to_owned();
        return match evidence.is_confirmed {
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

/// Reads the lines after `first`, the line that breaks the chain, until the evidence is complete.
fn collect_evidence(
    first: &ChainedLine<'_>,
    expected: u64,
    key: &[u8; 32],
    source: &mut Source,
) -> io::Result<BreakEvidence> {
    let mut evidence = BreakEvidence {
        is_confirmed: None,
        is_signed: first.kind.is_signed().then(|| first.is_signed_by(key)),
        expected_at: None,
    };

    let is_expected_line_missing = first.seq != expected;

    // Sequence number and hash of the latest line of the chain that continues from `first`, or
    // `None` once that chain breaks too.
    let mut last: Option<(u64, Hash)> = Some((first.seq, first.hash()));
    while let Some(line) = source.next()? {
        let next = match ChainedLine::parse(line.text) {
            Some(next) if line.is_ended => next,
            _ => {
                last = None;
                continue;
            }
        };

        // Only the line directly after `first` sets `is_confirmed`, and only the first signed line
        // sets `is_signed`.
        if let Some((seq, hash)) = last {
            let follows = next.seq == seq + 1 && next.previous == hash;
            evidence.is_confirmed.get_or_insert(next.previous == hash);
            last = follows.then(|| (next.seq, next.hash()));
            if follows && next.kind.is_signed() && evidence.is_signed.is_none() {
                evidence.is_signed = Some(next.is_signed_by(key));
            }
        }

        if is_expected_line_missing && next.seq == expected {
            evidence.expected_at = Some(line.at.clone());
        }

        let is_signature_settled = evidence.is_signed.is_some() || last.is_none();
        let is_still_searching = is_expected_line_missing && evidence.expected_at.is_none();
        if is_signature_settled && !is_still_searching {
            break;
        }
    }

    Ok(evidence)
}
