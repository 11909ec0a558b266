//! Evaluates the lines in which a node itself has reported missing audit records.

use serde_json::{Map, Value};

use super::source::Line;
use super::{Problem, Verifier, VerifyResult, finding};
use crate::audit::format::envelope::ChainedLine;
use crate::audit::format::line::{LineType, UNRECORDED_RUN};

/// Value of the field `head` in a `recovered` line if the head file, which names the last line of
/// the log, fitted the log at the start. The other values are `missing`, `invalid` and
/// `contradicts`.
const HEAD_AGREES: &str = "agrees";

impl Verifier {
    /// Processes a `lost` or `recovered` line, which the node writes to report missing audit
    /// records.
    pub(super) fn check_reported_loss(
        &mut self,
        line: &Line<'_>,
        envelope: &ChainedLine<'_>,
    ) -> VerifyResult<()> {
        let fields = envelope.fields().unwrap_or_default();
        let place = format!("{} line {}", line.at.file.display(), line.at.line);

        if envelope.kind == LineType::Lost {
            self.note_lost(&fields, &place);
            Ok(())
        } else {
            self.check_recovered(line, envelope.seq, &fields, &place)
        }
    }

    /// Adds notes for a `lost` line, which counts the requests that got no record.
    fn note_lost(&mut self, fields: &Map<String, Value>, place: &str) {
        let count = |name: &str| fields.get(name).and_then(Value::as_u64).unwrap_or(0);
        let lost = count("lost");
        let refused = count("refused");
        let rate_limited = count("denied");

        if lost + refused > 0 {
            self.report.notes.push(format!(
                "{place}: the node could not write: {lost} requests have no record, {refused} were \
                 refused"
            ));
        }

        if rate_limited > 0 {
            self.report.notes.push(format!(
                "{place}: {rate_limited} requests of clients that no policy knows have no record: \
                 there were too many of the kind"
            ));
        }
    }

    /// Processes a `recovered` line, which says what the node has found at its start. Signs that
    /// the files were changed fail the verification. A crash or a run without this log is only
    /// noted, because it needs no tampering.
    fn check_recovered(
        &mut self,
        line: &Line<'_>,
        seq: u64,
        fields: &Map<String, Value>,
        place: &str,
    ) -> VerifyResult<()> {
        let number = |name: &str| fields.get(name).and_then(Value::as_u64);

        if let (Some(from), Some(to)) = (number("missing_from"), number("missing_to")) {
            let detail = format!(
                "records {from} to {to} were gone when the node was started, and it noted so"
            );
            return Err(finding(line.at, Some(from), Problem::CutOff, detail));
        }

        let head = fields
            .get("head")
            .and_then(|head| head.as_str())
            .unwrap_or_default();
        if head != HEAD_AGREES {
            let detail = format!("the head was {head} when the node was started, and it noted so");
            return Err(finding(line.at, Some(seq), Problem::CutOff, detail));
        }

        if fields
            .get("cause")
            .is_some_and(|cause| cause == UNRECORDED_RUN)
        {
            let note = format!("{place}: the node had run without writing this log");
            self.report.notes.push(note);
            return Ok(());
        }

        self.report.notes.push(format!(
            "{place}: the node was not ended well (killed, or a crash); {} bytes of a torn record \
             were cut off",
            number("cut_bytes").unwrap_or(0)
        ));
        Ok(())
    }
}
