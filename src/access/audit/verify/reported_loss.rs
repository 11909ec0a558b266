//! Evaluates the lines in which a node itself has reported missing audit records.

use super::source::Line;
use super::{Problem, Verifier, VerifyResult, finding};
use crate::audit::format::envelope::ChainedLine;
use crate::audit::format::line::{LineType, UNRECORDED_RUN};

impl Verifier {
    /// Processes a `lost` or `recovered` line, which the node writes to report missing audit
    /// records.
    pub(super) fn check_reported_loss(
        &mut self,
        line: &Line<'_>,
        envelope: &ChainedLine<'_>,
    ) -> VerifyResult<()> {
        let fields = envelope.fields().unwrap_or_default();
        let number = |name: &str| fields.get(name).and_then(serde_json::Value::as_u64);
        let place = format!("{} line {}", line.at.file.display(), line.at.line);

        if envelope.kind == LineType::Lost {
            let count = |name| number(name).unwrap_or(0);
            let lost = count("lost");
            let refused = count("refused");
            let denied = count("denied");

            if lost + refused > 0 {
                self.report.notes.push(format!(
                    "{place}: the node could not write: {lost} requests have no record, {refused} \
                     were refused"
                ));
            }

            if denied > 0 {
                self.report.notes.push(format!(
                    "{place}: {denied} requests of clients that no policy knows have no record: \
                     there were too many of the kind"
                ));
            }
            return Ok(());
        }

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
        if head != "agrees" {
            let detail = format!("the head was {head} when the node was started, and it noted so");
            return Err(finding(
                line.at,
                Some(envelope.seq),
                Problem::CutOff,
                detail,
            ));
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
