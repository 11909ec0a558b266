//! A minimal HTTP/2 client.

use bytes::Bytes;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use super::{ConnectionEnd, Request, Response};

/// Sends one request on a new HTTP/2 connection.
pub(super) async fn exchange(
    stream: TlsStream<TcpStream>,
    request: &Request,
) -> Result<Response, ConnectionEnd> {
    let (client, connection) = h2::client::handshake(stream)
        .await
        .map_err(connection_end_from_error)?;
    let driver = tokio::spawn(connection);
    let answer = h2_send(client, request).await;
    driver.abort();
    answer
}

/// Sends one request on an existing HTTP/2 connection.
async fn h2_send(
    client: h2::client::SendRequest<Bytes>,
    request: &Request,
) -> Result<Response, ConnectionEnd> {
    let mut client = client.ready().await.map_err(connection_end_from_error)?;
    let mut head = http::Request::builder()
        .method(request.method.as_str())
        .uri(format!("https://127.0.0.1{}", request.path));
    for (name, value) in &request.headers {
        head = head.header(name, value);
    }
    let head = head.body(()).expect("request");

    let (answer, mut sender) = client
        .send_request(head, request.body.is_none())
        .map_err(connection_end_from_error)?;
    if let Some(body) = &request.body {
        sender
            .send_data(Bytes::from(body.clone()), true)
            .map_err(connection_end_from_error)?;
    }

    let (parts, mut body) = answer
        .await
        .map_err(connection_end_from_error)?
        .into_parts();
    let headers = parts
        .headers
        .iter()
        .map(|(name, value)| {
            (
                name.to_string(),
                String::from_utf8_lossy(value.as_bytes()).into(),
            )
        })
        .collect();

    let mut bytes = Vec::new();
    while let Some(chunk) = body.data().await {
        let chunk = chunk.map_err(connection_end_from_error)?;
        let _ = body.flow_control().release_capacity(chunk.len());
        bytes.extend_from_slice(&chunk);
    }

    Ok(Response {
        status: parts.status.as_u16(),
        headers,
        body: bytes,
    })
}

fn connection_end_from_error(error: h2::Error) -> ConnectionEnd {
    if error.is_io() {
        error
            .into_io()
            .map_or(ConnectionEnd::Closed, ConnectionEnd::from)
    } else {
        ConnectionEnd::Malformed(error.to_string())
    }
}
