//! Replaces the `:authority` of the HTTP/2 requests on a connection.
//!
//! Kubernetes 1.29 to 1.31 and other gRPC clients send the path of the socket as `:authority`, and
//! the library h2 resets such a stream. The filter decodes each header block and encodes it again.
//! All other frames pass unchanged.

use std::io::{self, ErrorKind};

use keswick_base::tasks::task;
use loona_hpack::{Decoder, Encoder};
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, DuplexStream,
};
use tokio::net::UnixStream;
use zeroize::Zeroizing;

/// Length of the fixed text with which a client begins a connection.
const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
/// Maximum payload of a frame. This is the default of HTTP/2, which the server doesn't raise.
const PAYLOAD_BYTES_MAX: usize = 16_384;
/// Maximum size of the headers of a request, encoded or decoded. They then fit into one frame.
const HEADERS_BYTES_MAX: usize = 16_000;
/// Size that RFC 7541 adds to each header field when it counts the size of a list or table.
const FIELD_OVERHEAD_BYTES: usize = 32;
/// Maximum size of the client's header table. This is the default of HTTP/2, which the server
/// doesn't raise.
const TABLE_BYTES_MAX: usize = 4096;

const TYPE_HEADERS: u8 = 0x1;
const TYPE_CONTINUATION: u8 = 0x9;
const FLAG_END_STREAM: u8 = 0x1;
const FLAG_END_HEADERS: u8 = 0x4;
const FLAG_PADDED: u8 = 0x8;
const FLAG_PRIORITY: u8 = 0x20;
/// Length of the fields that `FLAG_PRIORITY` announces.
const PRIORITY_BYTES: usize = 5;

/// Returns the server's end of the filtered `connection`. A task forwards both directions until one
/// side closes it.
pub(crate) fn filtered(connection: UnixStream) -> DuplexStream {
    let (server_end, filter_end) = tokio::io::duplex(PAYLOAD_BYTES_MAX);
    drop(task::spawn_unsupervised(async move {
        let (from_client, mut to_client) = connection.into_split();
        let (mut from_server, to_server) = tokio::io::split(filter_end);
        // Ignore errors: both ends see that the connection is closed.
        tokio::select! {
            _ = forward_requests(BufReader::new(from_client), to_server) => {}
            _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
        }
    }));
    server_end
}

/// Forwards the frames of a client until the connection ends or violates the protocol.
async fn forward_requests(
    mut client: impl AsyncRead + Unpin,
    mut server: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut preface = [0; PREFACE_BYTES];
    client.read_exact(&mut preface).await?;
    server.write_all(&preface).await?;

    let mut decoder = Decoder::new();
    let mut encoder = Encoder::new();
    decoder.set_max_allowed_table_size(TABLE_BYTES_MAX);

    loop {
        let mut frame = Frame::read(&mut client).await?;
        if frame.kind == TYPE_HEADERS {
            let block = read_header_block(&frame, &mut client).await?;
            let fields = fields_with_valid_authority(&mut decoder, &block)?;
            *frame.payload =
                encoder.encode(fields.iter().map(|(name, value)| (&name[..], &value[..])));
            // The new block is complete in this frame, and has no padding or priority.
            frame.flags = (frame.flags & FLAG_END_STREAM) | FLAG_END_HEADERS;
        }
        frame.write(&mut server).await?;
    }
}

/// Returns the header block that begins in the frame `first`. Reads its CONTINUATION frames from
/// `client`.
async fn read_header_block(
    first: &Frame,
    client: &mut (impl AsyncRead + Unpin),
) -> io::Result<Vec<u8>> {
    let mut block = first
        .header_fragment()
        .ok_or(ErrorKind::InvalidData)?
        .to_vec();

    let mut flags = first.flags;
    while flags & FLAG_END_HEADERS == 0 {
        let next = Frame::read(client).await?;
        block.extend_from_slice(&next.payload);
        if next.kind != TYPE_CONTINUATION
            || next.stream != first.stream
            || block.len() > HEADERS_BYTES_MAX
        {
            return Err(ErrorKind::InvalidData.into());
        }
        flags = next.flags;
    }

    Ok(block)
}

/// Decodes the names and values in `block`, and replaces the value of `:authority`.
fn fields_with_valid_authority(
    decoder: &mut Decoder<'_>,
    block: &[u8],
) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut fields = Vec::new();
    let mut total_bytes = 0;
    let result = decoder.decode_with_cb(block, |name, value| {
        let value = if *name == *b":authority" {
            b"localhost"
        } else {
            &*value
        };
        total_bytes += name.len() + value.len() + FIELD_OVERHEAD_BYTES;
        if total_bytes <= HEADERS_BYTES_MAX {
            fields.push((name.to_vec(), value.to_vec()));
        }
    });

    if result.is_ok() && total_bytes <= HEADERS_BYTES_MAX {
        Ok(fields)
    } else {
        Err(ErrorKind::InvalidData.into())
    }
}

/// An HTTP/2 frame.
struct Frame {
    kind: u8,
    flags: u8,
    /// Stream identifier, in network byte order.
    stream: [u8; 4],
    /// Wiped on drop, because a DATA frame can contain a data key.
    payload: Zeroizing<Vec<u8>>,
}

impl Frame {
    async fn read(source: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut header = [0; FRAME_HEADER_BYTES];
        source.read_exact(&mut header).await?;

        // The header is a 24-bit length, the type, the flags and the stream. An allowed length fits
        // into the two lower bytes.
        let [high, middle, low, kind, flags, stream @ ..] = header;
        let length = usize::from(u16::from_be_bytes([middle, low]));
        if high != 0 || length > PAYLOAD_BYTES_MAX {
            return Err(ErrorKind::InvalidData.into());
        }

        let mut payload = Zeroizing::new(vec![0; length]);
        source.read_exact(&mut payload).await?;
        Ok(Self {
            kind,
            flags,
            stream,
            payload,
        })
    }

    async fn write(&self, sink: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let [.., high, middle, low] = self.payload.len().to_be_bytes();
        sink.write_all(&[high, middle, low, self.kind, self.flags])
            .await?;
        sink.write_all(&self.stream).await?;
        sink.write_all(&self.payload).await
    }

    /// Returns the payload of a HEADERS frame without padding and priority, or `None` if it is too
    /// short for them.
    fn header_fragment(&self) -> Option<&[u8]> {
        let mut fragment = &self.payload[..];
        if self.flags & FLAG_PADDED != 0 {
            // The first byte is the length of the padding, which is at the end.
            let (padding_length, rest) = fragment.split_first()?;
            let end = rest.len().checked_sub(usize::from(*padding_length))?;
            fragment = rest.get(..end)?;
        }

        match self.flags & FLAG_PRIORITY {
            0 => Some(fragment),
            _ => fragment.get(PRIORITY_BYTES..),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TYPE_DATA: u8 = 0x0;

    /// Sends `frames` of the given type, flags and payload through the filter. Returns its output
    /// and why it has stopped.
    fn filter(frames: &[(u8, u8, Vec<u8>)]) -> (Vec<Frame>, ErrorKind) {
        let run = async {
            let (mut input, mut output) = (vec![0; PREFACE_BYTES], Vec::new());
            for (kind, flags, payload) in frames.iter().cloned() {
                let (stream, payload) = ([0, 0, 0, 1], Zeroizing::new(payload));
                Frame {
                    kind,
                    flags,
                    stream,
                    payload,
                }
                .write(&mut input)
                .await
                .expect("written");
            }
            let error = forward_requests(&input[..], &mut output)
                .await
                .expect_err("an error at the end of the input");
            let (mut rest, mut frames) = (&output[PREFACE_BYTES..], Vec::new());
            while !rest.is_empty() {
                frames.push(Frame::read(&mut rest).await.expect("a frame"));
            }
            (frames, error.kind())
        };
        futures_util::FutureExt::now_or_never(run).expect("a result without waiting")
    }

    #[test]
    fn only_the_authority_changes_however_the_headers_are_framed() {
        let fields =
            |authority: &'static [u8]| [(&b":authority"[..], authority), (b"x-custom", b"value")];
        let mut encoder = Encoder::new();
        let first = encoder.encode(fields(b"/run/kms.sock"));
        // The second block refers to the client's header table.
        let second = encoder.encode(fields(b"/run/kms.sock"));
        // The length of the padding, the priority, the start of the block, and the padding.
        let padded = [&[2][..], &[0; PRIORITY_BYTES], &first[..3], &[0; 2]].concat();

        let (frames, error) = filter(&[
            (TYPE_HEADERS, FLAG_PADDED | FLAG_PRIORITY, padded),
            (TYPE_CONTINUATION, FLAG_END_HEADERS, first[3..].to_vec()),
            (TYPE_HEADERS, FLAG_END_HEADERS | FLAG_END_STREAM, second),
            (TYPE_DATA, FLAG_END_STREAM, b"data".to_vec()),
        ]);
        assert_eq!(error, ErrorKind::UnexpectedEof);

        let flags = frames.iter().map(|frame| frame.flags).collect::<Vec<_>>();
        assert_eq!(
            flags,
            [
                FLAG_END_HEADERS,
                FLAG_END_HEADERS | FLAG_END_STREAM,
                FLAG_END_STREAM
            ]
        );

        let mut decoder = Decoder::new();
        let expected = fields(b"localhost").map(|(name, value)| (name.to_vec(), value.to_vec()));
        for frame in &frames[..2] {
            assert_eq!(decoder.decode(&frame.payload).expect("headers"), expected);
        }
        assert_eq!(*frames[2].payload, b"data");
    }

    #[test]
    fn oversized_headers_end_the_connection() {
        let value = [b'v'; 3000];
        // The encoder repeats the field with one byte each time.
        let block = Encoder::new().encode([(&b"x"[..], &value[..]); 100]);
        let (frames, error) = filter(&[(TYPE_HEADERS, FLAG_END_HEADERS, block)]);
        assert_eq!((frames.len(), error), (0, ErrorKind::InvalidData));
    }

    proptest! {
        #[test]
        fn invalid_header_blocks_cause_no_panic(flags: u8, payload: Vec<u8>) {
            let (frames, _) = filter(&[(TYPE_HEADERS, flags, payload)]);
            prop_assert!(frames.len() <= 1);
        }
    }
}
