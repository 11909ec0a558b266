//! An HTTP/1.1 client connection that sends requests verbatim and parses the responses.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::client::TlsStream;

use super::{ConnectionEnd, Request, Response};
use crate::harness::clients::certs::RESPONSE_TIMEOUT;

/// An HTTP/1.1 connection.
pub(crate) struct Connection {
    pub(crate) stream: TlsStream<TcpStream>,
    unread: Vec<u8>,
    hints_seen: Arc<AtomicBool>,
}

impl Connection {
    pub(super) fn new(stream: TlsStream<TcpStream>, hints_seen: Arc<AtomicBool>) -> Self {
        Self {
            stream,
            unread: Vec::new(),
            hints_seen,
        }
    }

    /// Returns whether the server listed acceptable certificate authorities in the handshake.
    pub(crate) fn ca_names_seen(&self) -> bool {
        self.hints_seen.load(Ordering::Relaxed)
    }

    /// Sends a request and reads its response.
    pub(crate) async fn exchange(&mut self, request: &Request) -> Result<Response, ConnectionEnd> {
        let deadline = Instant::now() + request.timeout;
        let head_only = request.method == "HEAD";
        if request.expect_continue {
            self.send(&request.head()).await;
            let wait_limit = Instant::now() + Duration::from_secs(1);
            match self.read_head(wait_limit).await {
                Ok(head) if head.status == 100 => {}
                Ok(head) => return self.read_body(head, head_only, deadline).await,
                Err(ConnectionEnd::Open) => {}
                Err(end) => return Err(end),
            }
            return self
                .send_and_read(&request.framed_body(), head_only, deadline)
                .await;
        }
        self.send_and_read(&request.encode(), head_only, deadline)
            .await
    }

    /// Sends the result of [`Request::encode`] and reads the response. Several connections can share a large request.
    pub(crate) async fn exchange_encoded(
        &mut self,
        request: &[u8],
    ) -> Result<Response, ConnectionEnd> {
        self.send_and_read(request, false, Instant::now() + RESPONSE_TIMEOUT)
            .await
    }

    /// Sends and reads concurrently, because the server may respond before it has read the body.
    pub(super) async fn send_and_read(
        &mut self,
        bytes: &[u8],
        head_only: bool,
        deadline: Instant,
    ) -> Result<Response, ConnectionEnd> {
        let (mut reader, mut writer) = tokio::io::split(&mut self.stream);
        let mut unread = std::mem::take(&mut self.unread);

        let writing = async {
            // Ignore write errors: a server that rejects the body may close early, and its response must still be read.
            let _ = writer.write_all(bytes).await;
            let _ = writer.flush().await;
            std::future::pending::<()>().await;
        };
        let reading = async {
            let head = final_head(&mut reader, &mut unread, deadline).await?;
            read_body(&mut reader, &mut unread, head, head_only, deadline).await
        };

        let answer = tokio::select! {
            answer = reading => answer,
            () = writing => unreachable!("the writer never ends by itself"),
        };
        self.unread = unread;
        answer
    }

    /// Sends raw bytes. Errors are ignored, because the next read detects a closed connection.
    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        let _ = timeout(RESPONSE_TIMEOUT, async {
            let _ = self.stream.write_all(bytes).await;
            let _ = self.stream.flush().await;
        })
        .await;
    }

    /// Reads the next response head, which may be that of an interim (1xx) response.
    pub(crate) async fn read_head(&mut self, deadline: Instant) -> Result<Response, ConnectionEnd> {
        read_head(&mut self.stream, &mut self.unread, deadline).await
    }

    /// Reads the body that belongs to `head`.
    pub(crate) async fn read_body(
        &mut self,
        head: Response,
        head_only: bool,
        deadline: Instant,
    ) -> Result<Response, ConnectionEnd> {
        read_body(
            &mut self.stream,
            &mut self.unread,
            head,
            head_only,
            deadline,
        )
        .await
    }

    /// Reads complete responses until the connection ends or the deadline passes.
    pub(crate) async fn read_all(&mut self, deadline: Instant) -> (Vec<Response>, ConnectionEnd) {
        let mut responses = Vec::new();
        loop {
            let head = match self.read_head(deadline).await {
                Ok(head) => head,
                Err(end) => return (responses, end),
            };
            match self.read_body(head, false, deadline).await {
                Ok(response) => responses.push(response),
                Err(end) => return (responses, end),
            }
        }
    }

    /// Reads the next line of an endless chunked body.
    pub(crate) async fn next_line(
        &mut self,
        lines: &mut ChunkedLineBuffer,
        deadline: Instant,
    ) -> Result<String, ConnectionEnd> {
        loop {
            let taken = lines.take_chunks(&mut self.unread);
            if let Some(line) = lines.pop() {
                return Ok(line);
            }
            taken?;
            read_more(&mut self.stream, &mut self.unread, deadline).await?;
        }
    }
}

/// The decoded part of a chunked body that is read line by line.
#[derive(Default)]
pub(crate) struct ChunkedLineBuffer {
    text: Vec<u8>,
}

impl ChunkedLineBuffer {
    fn take_chunks(&mut self, unread: &mut Vec<u8>) -> Result<(), ConnectionEnd> {
        while let Some((chunk, used)) = first_chunk(unread)? {
            if chunk.is_empty() {
                return Err(ConnectionEnd::Closed);
            }
            self.text.extend_from_slice(&chunk);
            unread.drain(..used);
        }
        Ok(())
    }

    fn pop(&mut self) -> Option<String> {
        let end = self.text.iter().position(|byte| *byte == b'\n')?;
        let line: Vec<u8> = self.text.drain(..=end).collect();
        Some(String::from_utf8_lossy(&line[..end]).into_owned())
    }
}

/// Returns the first chunk in `bytes` and its encoded length, or `None` if the chunk is incomplete.
fn first_chunk(bytes: &[u8]) -> Result<Option<(Vec<u8>, usize)>, ConnectionEnd> {
    let Some(line) = bytes.windows(2).position(|pair| pair == b"\r\n") else {
        return Ok(None);
    };
    let text = String::from_utf8_lossy(&bytes[..line]).into_owned();
    let size = usize::from_str_radix(text.split(';').next().unwrap_or("").trim(), 16)
        .map_err(|_| ConnectionEnd::Malformed(format!("chunk size {text:?}")))?;
    let end = line + 2 + size + 2;
    if bytes.len() < end {
        return Ok(None);
    }
    Ok(Some((bytes[line + 2..line + 2 + size].to_vec(), end)))
}

async fn read_more<R: AsyncRead + Unpin>(
    reader: &mut R,
    unread: &mut Vec<u8>,
    deadline: Instant,
) -> Result<(), ConnectionEnd> {
    match timeout_at(deadline, reader.read_buf(unread)).await {
        Err(_) => Err(ConnectionEnd::Open),
        Ok(Ok(0)) => Err(ConnectionEnd::Closed),
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(ConnectionEnd::from(error)),
    }
}

async fn final_head<R: AsyncRead + Unpin>(
    reader: &mut R,
    unread: &mut Vec<u8>,
    deadline: Instant,
) -> Result<Response, ConnectionEnd> {
    loop {
        let head = read_head(reader, unread, deadline).await?;
        if head.status >= 200 {
            return Ok(head);
        }
    }
}

async fn read_head<R: AsyncRead + Unpin>(
    reader: &mut R,
    unread: &mut Vec<u8>,
    deadline: Instant,
) -> Result<Response, ConnectionEnd> {
    let end = loop {
        if let Some(end) = unread.windows(4).position(|four| four == b"\r\n\r\n") {
            break end;
        }
        read_more(reader, unread, deadline).await?;
    };

    let text = String::from_utf8_lossy(&unread[..end]).into_owned();
    unread.drain(..end + 4);
    let mut lines = text.split("\r\n");
    let status_line = lines.next().unwrap_or("");
    let malformed = || ConnectionEnd::Malformed(status_line.to_owned());
    if !status_line.starts_with("HTTP/1.") {
        return Err(malformed());
    }

    let status = status_line
        .split(' ')
        .nth(1)
        .and_then(|code| code.parse().ok());
    let headers = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_lowercase(), value.trim().to_owned()))
        .collect();
    Ok(Response {
        status: status.ok_or_else(malformed)?,
        headers,
        body: Vec::new(),
    })
}

async fn read_body<R: AsyncRead + Unpin>(
    reader: &mut R,
    unread: &mut Vec<u8>,
    mut head: Response,
    head_only: bool,
    deadline: Instant,
) -> Result<Response, ConnectionEnd> {
    if head_only || matches!(head.status, 100..=199 | 204 | 304) {
        return Ok(head);
    }

    if head
        .header("transfer-encoding")
        .is_some_and(|coding| coding.contains("chunked"))
    {
        loop {
            match first_chunk(unread)? {
                Some((chunk, used)) => {
                    unread.drain(..used);
                    if chunk.is_empty() {
                        return Ok(head);
                    }
                    head.body.extend_from_slice(&chunk);
                }
                None => read_more(reader, unread, deadline).await?,
            }
        }
    }

    let length = match head.header("content-length") {
        Some(text) => Some(
            text.parse::<usize>()
                .map_err(|_| ConnectionEnd::Malformed(text.to_owned()))?,
        ),
        None => None,
    };
    loop {
        if let Some(length) = length
            && unread.len() >= length
        {
            head.body = unread.drain(..length).collect();
            return Ok(head);
        }
        match read_more(reader, unread, deadline).await {
            Ok(()) => {}
            Err(ConnectionEnd::Closed) if length.is_none() => {
                head.body = std::mem::take(unread);
                return Ok(head);
            }
            Err(end) => return Err(end),
        }
    }
}
