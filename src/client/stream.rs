//! Streams the log events of a server.

use std::marker::PhantomData;

use serde::de::DeserializeOwned;

use crate::error::ClientError;
use crate::transport::ServerResponse;

/// Maximum size of an event, in bytes.
const EVENT_BYTES_MAX: usize = 1 << 20;

/// A live stream of a server's log events. Ends when the server closes it, or after the first
/// error.
pub struct LogStream<T> {
    /// The response being read, or `None` once the stream has ended.
    response: Option<ServerResponse>,
    buffer: Vec<u8>,
    events: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> LogStream<T> {
    pub(crate) fn new(response: ServerResponse) -> Self {
        Self {
            response: Some(response),
            buffer: Vec::new(),
            events: PhantomData,
        }
    }

    /// Waits for the next event. Returns `None` when the stream has ended.
    ///
    /// Cancel-safe: dropping the future doesn't lose an event.
    pub async fn next(&mut self) -> Option<Result<T, ClientError>> {
        loop {
            match self.take_event() {
                Ok(Some(event)) => return Some(Ok(event)),
                Ok(None) => {}
                Err(error) => return self.fail(error),
            }

            match self.response.as_mut()?.chunk().await {
                Ok(Some(chunk)) => self.buffer.extend_from_slice(&chunk),
                Ok(None) if self.buffer.trim_ascii().is_empty() => {
                    self.response = None;
                    return None;
                }
                Ok(None) => {
                    let error = ClientError::InvalidResponse("unexpected EOF".to_owned());
                    return self.fail(error);
                }
                Err(error) => return self.fail(error),
            }
        }
    }

    fn fail(&mut self, error: ClientError) -> Option<Result<T, ClientError>> {
        self.response = None;
        self.buffer.clear();
        Some(Err(error))
    }

    /// Takes the first event from the buffer. Returns `None` if the buffer holds no complete event.
    fn take_event(&mut self) -> Result<Option<T>, ClientError> {
        let mut values = serde_json::Deserializer::from_slice(&self.buffer).into_iter::<T>();
        let event = match values.next() {
            Some(Ok(event)) => Some(event),
            Some(Err(error)) if !error.is_eof() => {
                return Err(ClientError::from_json(&error, &self.buffer));
            }
            Some(Err(_)) | None => None,
        };

        if event.is_some() {
            let end = values.byte_offset();
            self.buffer.drain(..end);
        } else if self.buffer.len() > EVENT_BYTES_MAX {
            let limit = EVENT_BYTES_MAX;
            return Err(ClientError::ResponseTooLarge { limit });
        }
        Ok(event)
    }
}
