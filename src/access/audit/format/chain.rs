//! The *hash chain* of the audit log. Every line contains the hash of the previous line, and some
//! lines are signed.
//!
//! A signature covers the hash in its line, and thereby all earlier lines. Request lines are
//! therefore not signed. They count as *unsealed* until the next signed line follows.

use keswick_base::clock::Timestamp;
use keswick_crypto::signature::SigningKey;

use super::envelope::{SIGNED_CONTEXT, hash};
use super::line::{self, Hash, LineType, SIGNATURE_FIELD, TimestampFormatter};
use crate::audit::record::ResponseDelivery;

/// The current position in a hash chain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::audit) struct ChainPosition {
    /// Sequence number of the next line.
    pub(in crate::audit) next: u64,
    /// Hash of the last line, or zeros if the chain is empty.
    pub(in crate::audit) last: Hash,
    /// Number of lines since the last signed line.
    pub(in crate::audit) unsealed: u64,
}

impl ChainPosition {
    pub(in crate::audit) const START: Self = Self {
        next: 0,
        last: [0; 32],
        unsealed: 0,
    };
}

/// Formats audit log lines and links them into a hash chain.
pub(in crate::audit) struct Chain {
    /// Random ID of the chain.
    pub(in crate::audit) id: [u8; 16],
    pub(in crate::audit) position: ChainPosition,
    key: SigningKey,
    /// Name of the node, as a JSON string.
    node: Vec<u8>,
    clock: TimestampFormatter,
}

impl Chain {
    pub(in crate::audit) fn new(
        id: [u8; 16],
        position: ChainPosition,
        key: SigningKey,
        node: &str,
    ) -> Self {
        let mut quoted = Vec::new();
        line::string(&mut quoted, node);

        Self {
            id,
            position,
            key,
            node: quoted,
            clock: TimestampFormatter::default(),
        }
    }

    pub(in crate::audit) fn public_key(&self) -> [u8; 32] {
        self.key.public_key()
    }

    /// Appends the audit log line for a request. `text` holds the preformatted fields, except for
    /// `answer`, which says whether the client got the response. That can still change while the
    /// record waits for the disk.
    pub(in crate::audit) fn request(
        &mut self,
        out: &mut Vec<u8>,
        text: &[u8],
        answer: ResponseDelivery,
    ) {
        let line_start = out.len();
        line::begin(
            out,
            self.position.next,
            &self.position.last,
            LineType::Request,
        );
        out.extend_from_slice(text);
        line::end_request(out, answer);

        self.advance(out, line_start);
        self.position.unsealed += 1;
    }

    /// Appends the header, which is the first line of a file.
    pub(in crate::audit) fn header(&mut self, out: &mut Vec<u8>, reason: &str) {
        let id = self.id;
        let key = self.public_key();
        let node = self.node.clone();

        self.append_signed(out, LineType::Header, |out| {
            line::number_field(out, "format", 1);
            line::hex_field(out, "chain", &id);
            out.extend_from_slice(b",\"node\":");
            out.extend_from_slice(&node);
            line::hex_field(out, "key", &key);
            line::text_field(out, "reason", reason);
        });
    }

    /// Appends a `seal` line, whose signature covers all previous lines through the hash chain.
    pub(in crate::audit) fn seal(&mut self, out: &mut Vec<u8>) {
        let records = self.position.unsealed;
        self.append_signed(out, LineType::Seal, |out| {
            line::number_field(out, "records", records);
        });
    }

    /// Appends the `close` line, which ends a file.
    pub(in crate::audit) fn close(&mut self, out: &mut Vec<u8>, reason: &str) {
        self.append_signed(out, LineType::Close, |out| {
            line::text_field(out, "reason", reason);
        });
    }

    /// Appends a signed line of the given type. The `fields` callback writes the type-specific
    /// fields.
    pub(in crate::audit) fn append_signed(
        &mut self,
        out: &mut Vec<u8>,
        kind: LineType,
        fields: impl FnOnce(&mut Vec<u8>),
    ) {
        let line_start = out.len();
        line::begin(out, self.position.next, &self.position.last, kind);
        self.append_time(out);
        fields(out);
        self.sign(out, line_start);

        self.advance(out, line_start);
        self.position.unsealed = 0;
    }

    /// Builds and signs the contents of the head file, which records where the audit log ends. The
    /// result has no trailing newline. `seq` and `last` are the sequence number and the hash of the
    /// last line, and `file` is the name of the log file.
    pub(in crate::audit) fn head(&mut self, seq: u64, last: &Hash, file: &str) -> Vec<u8> {
        let mut out = b"{\"type\":\"head\"".to_vec();
        line::hex_field(&mut out, "chain", &self.id);
        line::number_field(&mut out, "seq", seq);
        line::hex_field(&mut out, "hash", last);
        line::text_field(&mut out, "file", file);
        self.append_time(&mut out);

        self.sign(&mut out, 0);
        out
    }

    fn append_time(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(b",\"time\":\"");
        self.clock.write(out, Timestamp::now());
        out.push(b'"');
    }

    /// Signs the line that starts at offset `line_start`, and appends the signature field and the
    /// closing brace. Doesn't append a newline.
    fn sign(&self, out: &mut Vec<u8>, line_start: usize) {
        let line = out.get(line_start..).unwrap_or_default();
        let signature = self.key.sign(&[SIGNED_CONTEXT, line].concat());
        out.extend_from_slice(SIGNATURE_FIELD.as_bytes());
        line::hex(out, &signature);
        out.extend_from_slice(b"\"}");
    }

    /// Makes the line at offset `line_start` the last one of the chain, and appends its newline.
    fn advance(&mut self, out: &mut Vec<u8>, line_start: usize) {
        self.position.last = hash(out.get(line_start..).unwrap_or_default());
        self.position.next += 1;
        out.push(b'\n');
    }
}
