//! Client errors. Messages shared with the MinIO KES client keep its wording, because users and
//! scripts rely on it.

use std::io;
use std::path::{Path, PathBuf};

use keswick_base::absence::AbsenceCause;
use keswick_base::os::os_error;
use keswick_http_client::http_proxy;
use keswick_resolver::Resolver;
use keswick_wire::message_texts::{UNKNOWN_RESULT, strip_unknown_result};
use reqwest::Url;

/// An error returned by a client call.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The server responded with an error status.
    #[error("{message}")]
    Api {
        /// HTTP status.
        status: u16,
        /// Error message for the user.
        message: String,
        /// The server's message without remarks. See the constants in [`keswick_wire::error`].
        reason: String,
        /// Whether a change may have taken effect. `message` then says so.
        is_result_unknown: bool,
    },
    /// The server doesn't support this cluster API, because it is standalone or too old.
    #[error(
        "this command requires a server that is part of a cluster; the server is not, or its \
         version is too old"
    )]
    NotClustered,
    /// The server cannot be reached, or the connection broke.
    #[error("kes: connection error: {method} \"{url}\": {cause}")]
    Connection {
        /// HTTP method, capitalized as in Go's error messages: `Get`, `Post`.
        method: String,
        /// Request URL.
        url: String,
        /// Description of the network failure.
        cause: String,
        /// Whether the failure was a timeout.
        is_timeout: bool,
        /// Whether no connection was established, so that the server hasn't received the request.
        is_unsent: bool,
        /// Whether no process listens on the server's port.
        is_refused: bool,
        /// Whether a change may have taken effect. `cause` then says so.
        is_result_unknown: bool,
    },
    /// The server's certificate is not trusted, or the server doesn't speak TLS correctly.
    #[error("{method} \"{url}\": tls: {cause}")]
    Tls {
        /// HTTP method, capitalized as in Go's error messages.
        method: String,
        /// Request URL.
        url: String,
        /// Description of the TLS failure.
        cause: String,
        /// Whether no trusted authority has issued the certificate.
        has_unknown_issuer: bool,
        /// Whether the certificate has expired or is not valid yet, by the local clock.
        is_outside_validity: bool,
    },
    /// The server sent a redirect that the client doesn't follow.
    #[error("{method} \"{url}\": refused to follow a redirect to \"{location}\"")]
    Redirect {
        /// HTTP method, capitalized as in Go's error messages.
        method: String,
        /// Request URL.
        url: String,
        /// Target of the redirect.
        location: String,
    },
    /// The response doesn't conform to the API. An empty body is reported as `EOF`.
    #[error("{0}")]
    InvalidResponse(String),
    /// The response exceeds the size limit of the call.
    #[error("kes: server response exceeds {limit} bytes")]
    ResponseTooLarge {
        /// Size limit in bytes.
        limit: usize,
    },
    /// A listing repeats a continuation token or returns too many names.
    #[error("kes: listing does not end: continued at '{0}' twice or after too many names")]
    EndlessListing(String),
    /// A server address is invalid.
    #[error("kes: invalid server endpoint '{endpoint}': {reason}")]
    InvalidEndpoint {
        /// The address as configured.
        endpoint: String,
        /// Why the address is invalid.
        reason: String,
    },
    /// The call needs exactly one server, but several are configured.
    #[error("kes: the operation requires a single server, but {count} are configured")]
    SeveralServers {
        /// Number of configured servers.
        count: usize,
    },
    /// A local file cannot be read or written.
    #[error("{operation} {}: {}", path.display(), os_error::reason(source))]
    File {
        /// Name of the failed operation, such as `open`.
        operation: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// Underlying I/O error.
        source: io::Error,
    },
    /// No snapshot was saved, because this path is in use. The file may be the last copy of a key.
    #[error(
        "{} exists, and was not replaced; choose a name with the date and time, or use 'kes \
         backup'",
        .0.display()
    )]
    SnapshotExists(PathBuf),
    /// The client cannot be set up.
    #[error("kes: failed to set up the client: {0}")]
    Setup(String),
    /// The credentials or the trusted certificates cannot be used.
    #[error(transparent)]
    TlsSetup(#[from] keswick_http_client::tls::TlsError),
}

impl ClientError {
    /// Creates the error for a response with `status` and the server's `message`.
    pub fn api(status: u16, message: String) -> Self {
        let stripped = strip_unknown_result(&message);
        Self::Api {
            status,
            reason: stripped.unwrap_or(&message).to_owned(),
            is_result_unknown: stripped.is_some(),
            message,
        }
    }

    /// Creates the error for a request that the server may have received, and that has timed out.
    pub(crate) fn timeout(method: String, url: String, cause: String) -> Self {
        Self::Connection {
            method,
            url,
            cause,
            is_timeout: true,
            is_unsent: false,
            is_refused: false,
            is_result_unknown: false,
        }
    }

    /// Returns whether the server rejected the request with a 4xx status. Neither a retry nor
    /// another server would help.
    pub fn is_refusal(&self) -> bool {
        matches!(
            self,
            Self::Api {
                status: 400..=499,
                ..
            }
        )
    }

    /// Returns the HTTP status of an error response, or `None` for any other error.
    pub fn status(&self) -> Option<u16> {
        match self {
            Self::Api { status, .. } => Some(*status),
            Self::NotClustered => Some(404),
            _ => None,
        }
    }

    /// Classifies a failed connection, so that the caller can give specific advice.
    pub fn absence_cause(&self) -> AbsenceCause {
        let has_lookup_error = |url: &str| {
            let host = Url::parse(url).map(|url| http_proxy::dialed_host(&url));
            host.is_ok_and(|host| Resolver::system().error_of(&host).is_some())
        };

        match self {
            Self::Tls {
                is_outside_validity: true,
                ..
            } => AbsenceCause::Clock,
            Self::Connection {
                is_refused: true, ..
            } => AbsenceCause::Stopped,
            Self::Connection { url, .. } if has_lookup_error(url) => AbsenceCause::Lookup,
            _ => AbsenceCause::Other,
        }
    }

    /// Returns whether the connection failed, in which case a retry may help.
    pub fn is_connection(&self) -> bool {
        matches!(self, Self::Connection { .. })
    }

    /// Returns whether no connection was established, so that the server hasn't received the
    /// request.
    pub(crate) fn is_unsent(&self) -> bool {
        matches!(
            self,
            Self::Connection {
                is_unsent: true,
                ..
            }
        )
    }

    /// Returns whether the time for a connection or a response has run out.
    pub(crate) fn is_timeout(&self) -> bool {
        matches!(
            self,
            Self::Connection {
                is_timeout: true,
                ..
            }
        )
    }

    /// Returns whether the time for establishing a connection has run out.
    pub(crate) fn is_connect_timeout(&self) -> bool {
        matches!(
            self,
            Self::Connection {
                is_unsent: true,
                is_timeout: true,
                ..
            }
        )
    }

    /// Adds to the message that a change may have taken effect, if this error leaves that open.
    /// `hint` says how to find out.
    pub(crate) fn with_unknown_result(self, hint: &str) -> Self {
        match self {
            // At a limit, a server refuses the change before it begins.
            Self::Api { status: 507, .. } => self,
            Self::Api {
                status: 500 | 502..,
                ..
            }
            | Self::Connection {
                is_unsent: false, ..
            } => self.marked_as_unknown(hint),
            _ => self,
        }
    }

    /// Adds to the message that a change may have taken effect, followed by `explanation`. This
    /// replaces the server's own remark.
    pub(crate) fn marked_as_unknown(mut self, explanation: &str) -> Self {
        if let Self::Api {
            message: text,
            is_result_unknown,
            ..
        }
        | Self::Connection {
            cause: text,
            is_result_unknown,
            ..
        } = &mut self
        {
            text.truncate(strip_unknown_result(text).unwrap_or(text).len());
            text.extend([UNKNOWN_RESULT, explanation]);
            *is_result_unknown = true;
        }
        self
    }

    /// Returns whether the change that has failed with this error may have been made.
    pub fn is_result_unknown(&self) -> bool {
        match self {
            Self::Api {
                is_result_unknown, ..
            }
            | Self::Connection {
                is_result_unknown, ..
            } => *is_result_unknown,
            _ => false,
        }
    }

    /// Returns whether this is an error response with this status and message, apart from remarks.
    pub fn is_api(&self, status: u16, text: &str) -> bool {
        matches!(
            self,
            Self::Api { status: actual, reason, .. } if *actual == status && reason == text
        )
    }

    /// Creates the error for a failed `operation` on the file at `path`.
    pub fn file(operation: &'static str, path: &Path, source: io::Error) -> Self {
        Self::File {
            operation,
            path: path.to_owned(),
            source,
        }
    }

    pub(crate) fn from_json(error: &serde_json::Error, body: &[u8]) -> Self {
        if body.trim_ascii().is_empty() {
            Self::InvalidResponse("EOF".to_owned())
        } else {
            Self::InvalidResponse(format!("kes: invalid server response: {error}"))
        }
    }
}
