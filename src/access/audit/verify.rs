//! Verifies audit log files. Reports the first line that was changed, dropped, reordered, spliced
//! in from another log, or cut off.
//!
//! Each line has a sequence number and the hash of the previous line, and all lines except requests
//! are signed. This module follows that hash chain through the files, and checks the signatures.
//! `diagnosis` classifies a break in the chain. `truncation` compares the end of the chain with the
//! [head file](crate::audit::file::head).
//!
//! Files are streamed, including compressed ones.

mod diagnosis;
mod report;
mod reported_loss;
pub(super) mod source;
mod truncation;

use std::path::{Path, PathBuf};

use super::file::head::Head;
use super::format::envelope::{ChainedLine, hash};
use super::format::line::{Hash, LineType, from_hex, hex};
pub use report::{Problem, Report, VerificationFailure};
use source::{Line, Source};
use truncation::read_head;

/// Options for verifying an audit log.
pub struct Options {
    /// The files to verify, oldest first.
    pub files: Vec<PathBuf>,
    /// Public key for verifying signatures. If `None`, the key from the first header is used, which
    /// doesn't prove who wrote the log.
    pub public_key: Option<[u8; 32]>,
    /// Path of the head file, which records the log's last line. With `None`, the head file next to
    /// the last log file is used.
    pub head: Option<PathBuf>,
    /// Whether to verify without a head file. Truncation at the end is then undetectable.
    pub without_head: bool,
}

/// A line that correctly continues the hash chain.
#[derive(Clone)]
struct ValidLine {
    at: Position,
    seq: u64,
    hash: Hash,
    kind: LineType,
}

/// The place of a line in the log files.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Position {
    file: PathBuf,
    /// Line number, starting at 1. It is 0 if the file can't be opened.
    pub(super) line: u64,
}

/// State of a verification, which continues from one file to the next.
struct Verifier {
    /// Key that must have made the signatures. `None` only before the first header, and only if the
    /// options have no key.
    public_key: Option<[u8; 32]>,
    /// ID of the hash chain, once the first header is verified.
    chain: Option<[u8; 16]>,
    /// The parsed head file. `None` before the first header, or if the file is missing or invalid.
    head: Option<Head>,
    /// Whether the log line referenced by the head file has been found and its hash matches.
    is_head_confirmed: bool,
    /// The latest valid line, or `None` before the first header.
    last: Option<ValidLine>,
    /// Number of request lines since the last signed line.
    unsealed: u64,
    report: Report,
}

/// Verifies the given audit log files, stopping at the first failure.
pub fn verify(options: &Options) -> Report {
    let mut verifier = Verifier {
        public_key: options.public_key,
        chain: None,
        head: None,
        is_head_confirmed: false,
        last: None,
        unsealed: 0,
        report: Report::default(),
    };

    // Read the head file first, so that concurrent writes can't make the log appear truncated.
    let head_text = read_head(options);
    for (index, file) in options.files.iter().enumerate() {
        let is_last = index + 1 == options.files.len();
        if let Err(finding) = verifier.verify_file(file, is_last, head_text.as_deref()) {
            verifier.report.finding = Some(*finding);
            break;
        }
    }

    if verifier.report.finding.is_none()
        && let Err(finding) = verifier.check_end(options, head_text.is_some())
    {
        verifier.report.finding = Some(*finding);
    }

    if let Some(key) = verifier.public_key {
        verifier.report.public_key = public_key_text(&key);
    }
    verifier.report
}

type VerifyResult<T> = Result<T, Box<VerificationFailure>>;

impl Verifier {
    /// Verifies the lines of one file. `head` is the content of the head file, if there is one.
    fn verify_file(&mut self, path: &Path, is_last: bool, head: Option<&[u8]>) -> VerifyResult<()> {
        let unreadable = |error: std::io::Error, line| {
            let at = Position {
                file: path.to_owned(),
                line,
            };
            finding(&at, None, Problem::Unreadable, error.to_string())
        };

        let mut source = Source::open(path).map_err(|error| unreadable(error, 0))?;
        let mut is_first = true;
        loop {
            let number = source.lines() + 1;
            let line = source.next().map_err(|error| unreadable(error, number))?;
            let Some(line) = line else { break };
            // Only the last line of a file can lack its newline.
            if !line.is_ended {
                return self.check_torn_line(line, is_last);
            }

            if is_first {
                self.verify_header(&line, head)?;
                is_first = false;
                continue;
            }

            let continues_chain = self.verify_line(&line)?;
            if !continues_chain && let Some(last) = &self.last {
                // Copy the line, because the diagnosis reads further lines into the same buffer.
                let at = line.at.clone();
                let text = line.text.to_vec();
                let key = self.public_key.unwrap_or_default();
                return Err(diagnosis::broken_link(last, &at, &text, &key, &mut source));
            }
        }

        // The loop has not seen any line.
        if is_first {
            return self.check_empty_file(path, is_last);
        }
        Ok(())
    }

    /// Verifies the header, which is the first line of a file.
    fn verify_header(&mut self, line: &Line<'_>, head: Option<&[u8]>) -> VerifyResult<()> {
        let changed = |detail: &str| finding(line.at, None, Problem::Changed, detail.to_owned());
        let header = ChainedLine::parse(line.text)
            .filter(|envelope| envelope.kind == LineType::Header)
            .ok_or_else(|| changed("the file does not begin with a header"))?;
        let fields = header
            .fields()
            .ok_or_else(|| changed("the header is no JSON"))?;

        let mut key = [0; 32];
        let mut chain = [0; 16];
        let text = |name: &str| {
            fields
                .get(name)
                .and_then(|value| value.as_str())
                .unwrap_or_default()
        };
        let has_key_and_chain = from_hex(text("key").as_bytes(), &mut key).is_some()
            && from_hex(text("chain").as_bytes(), &mut chain).is_some();
        if !has_key_and_chain {
            return Err(changed("the header names no key or no chain"));
        }

        // Unless the caller has given a key, trust the one in the first header.
        let expected = *self.public_key.get_or_insert(key);
        if !header.is_signed_by(&expected) {
            // A header that fits the key that it names itself is intact, but belongs to another
            // signer.
            if header.is_signed_by(&key) {
                let detail = "the header is signed with another key".to_owned();
                return Err(finding(
                    line.at,
                    Some(header.seq),
                    Problem::OtherKey,
                    detail,
                ));
            }
            return Err(changed("the signature of the header is wrong"));
        }

        // The signature of the head file can only be checked now that the key is known.
        if self.head.is_none()
            && let Some(text) = head
        {
            self.head = Head::parse(text, &expected);
        }

        match &self.last {
            // It is no failure if the first file begins within the chain, because the server
            // deletes old files.
            None if header.seq > 0 => self.report.notes.push(format!(
                "the chain begins before these files: the first record here is {}",
                header.seq
            )),
            None => {}
            Some(last) => {
                let is_next = header.seq == last.seq + 1 && header.previous == last.hash;
                if self.chain != Some(chain) {
                    let detail = "the file is of another chain than the one before it".to_owned();
                    return Err(finding(line.at, Some(header.seq), Problem::Spliced, detail));
                }
                if !is_next {
                    return Err(self.gap_finding(line.at, &header));
                }
            }
        }

        self.chain = Some(chain);
        self.accept(line, &header)
    }

    /// Builds the verification failure for a break in the hash chain between two files.
    fn gap_finding(&self, at: &Position, header: &ChainedLine<'_>) -> Box<VerificationFailure> {
        let expected = self.last.as_ref().map_or(0, |last| last.seq + 1);
        if header.seq > expected {
            let detail = format!(
                "records {expected} to {} are missing between this file and the one before it",
                header.seq - 1
            );
            return finding(at, Some(expected), Problem::Dropped, detail);
        }

        if header.seq == expected {
            // Only the hash differs. The header is signed, so the line before it has changed.
            let last = self.last.as_ref().map_or(at, |last| &last.at);
            let detail = "it is not what the next file says it was".to_owned();
            return finding(last, expected.checked_sub(1), Problem::Changed, detail);
        }

        let detail = format!("record {expected} was expected: the files are not in their order");
        finding(at, Some(header.seq), Problem::Reordered, detail)
    }

    /// Verifies a line after the header. If it continues the hash chain, makes it the last valid
    /// line and returns true. Otherwise returns false, and the caller must diagnose the break.
    fn verify_line(&mut self, line: &Line<'_>) -> VerifyResult<bool> {
        // This can't fail, because the header was accepted before.
        let Some(last) = &self.last else {
            return Ok(false);
        };

        let expected = last.seq + 1;
        let Some(envelope) = ChainedLine::parse(line.text) else {
            let detail = "it is no record".to_owned();
            return Err(finding(line.at, Some(expected), Problem::Changed, detail));
        };

        // A server that finds at its start that the last lines are missing skips their sequence
        // numbers, and reports them in a `recovered` line. Only that line may skip numbers.
        let follows = envelope.previous == last.hash;
        let is_jump = envelope.kind == LineType::Recovered && envelope.seq > expected;
        if follows && (envelope.seq == expected || is_jump) {
            self.accept(line, &envelope)?;
            return Ok(true);
        }
        Ok(false)
    }

    /// Checks that a line is signed if its type requires that, and that its type may appear at this
    /// position.
    fn check_signature_and_type(
        &self,
        line: &Line<'_>,
        envelope: &ChainedLine<'_>,
    ) -> VerifyResult<()> {
        let failure = |problem, detail: &str| {
            finding(line.at, Some(envelope.seq), problem, detail.to_owned())
        };

        // The header has set the key, so the default is never used.
        let key = self.public_key.unwrap_or_default();
        if envelope.kind.is_signed() && !envelope.is_signed_by(&key) {
            return Err(failure(Problem::Changed, "its signature is wrong"));
        }

        let Some(last) = &self.last else {
            return Ok(());
        };
        let is_header = envelope.kind == LineType::Header;
        if last.kind == LineType::Close && !is_header {
            return Err(failure(Problem::Spliced, "the file was ended before it"));
        }
        if is_header && line.at.line > 1 {
            return Err(failure(Problem::Spliced, "a header within a file"));
        }
        Ok(())
    }

    /// Checks a line that continues the hash chain, adds it to the report, and makes it the last
    /// valid line.
    fn accept(&mut self, line: &Line<'_>, envelope: &ChainedLine<'_>) -> VerifyResult<()> {
        self.check_signature_and_type(line, envelope)?;

        let hash = hash(line.text);
        if let Some(head) = &self.head
            && head.seq == envelope.seq
        {
            self.is_head_confirmed = head.hash == hash && Some(head.chain) == self.chain;
        }

        match envelope.kind {
            LineType::Request => {
                self.unsealed += 1;
                self.report.requests += 1;
            }
            _ => self.unsealed = 0,
        }

        // With these lines, the server itself reports missing records. They become a note or a
        // failure.
        if matches!(envelope.kind, LineType::Recovered | LineType::Lost) {
            self.check_reported_loss(line, envelope)?;
        }

        self.report.lines += 1;
        self.report.first.get_or_insert(envelope.seq);
        self.report.last = Some(envelope.seq);

        let last_line = &mut self.last;
        match last_line {
            // Update in place to avoid cloning the path for every line.
            Some(last) if last.at.file == line.at.file => {
                last.at.line = line.at.line;
                last.seq = envelope.seq;
                last.hash = hash;
                last.kind = envelope.kind;
            }
            _ => {
                *last_line = Some(ValidLine {
                    at: line.at.clone(),
                    seq: envelope.seq,
                    hash,
                    kind: envelope.kind,
                });
            }
        }

        Ok(())
    }
}

/// Parses a public key in the format of [`public_key_text`]. Returns `None` if it is malformed.
pub fn parse_public_key(text: &str) -> Option<[u8; 32]> {
    let mut key = [0; 32];
    from_hex(text.as_bytes(), &mut key).map(|()| key)
}

/// Formats a public key as 64 hexadecimal digits.
pub fn public_key_text(key: &[u8; 32]) -> String {
    let mut text = Vec::new();
    hex(&mut text, key);
    String::from_utf8_lossy(&text).into_owned()
}

/// Builds a verification failure. `seq` is the sequence number of the affected record, if known.
fn finding(
    at: &Position,
    seq: Option<u64>,
    problem: Problem,
    detail: String,
) -> Box<VerificationFailure> {
    Box::new(VerificationFailure {
        file: at.file.clone(),
        line: at.line,
        seq,
        problem,
        detail,
    })
}
