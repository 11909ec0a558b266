//! The request head, client and body that the HTTP server passes to `Api::respond`.

use std::borrow::Cow;
use std::cell::RefCell;
use std::time::{Duration, Instant};

use bytes::Bytes;
use keswick_access::{AuthenticationError, Peer};
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::secret::SecretBytes;
use keswick_base::text::redaction::LOGIN_TOKEN_PREFIX;
use keswick_crypto::api_key::ApiKey;
use keswick_crypto::child_token::ChildToken;
use keswick_login::{Logins, TokenError};
use rustls::pki_types::CertificateDer;
use subtle::ConstantTimeEq as _;

use crate::message::error::ApiError;
use crate::settings::PortApis;

/// The head of a request, independent of the HTTP version.
pub struct RequestHead<'a> {
    /// HTTP method.
    pub method: &'a str,
    /// Percent-encoded path. The handlers of the Vault API get a head with the decoded path.
    pub path: &'a str,
    /// Query string, without the `?`.
    pub query: Option<&'a str>,
    /// HTTP version, such as `1.1` or `2`.
    pub version: &'static str,
    /// Declared length of the body in bytes, or `None` if the length is not known in advance.
    pub body_bytes: Option<u64>,
    /// Value of the `traceparent` header, which links the request to the client's trace.
    pub traceparent: Option<&'a str>,
    /// All headers.
    pub headers: &'a dyn Headers,
    /// The HTTP/2 `:authority` pseudo-header, which replaces the `Host` header.
    pub authority: Option<&'a str>,
    /// When the server finished receiving the request head.
    pub received: Instant,
}

impl RequestHead<'_> {
    /// Returns whether the query is `name`, or `name=true` as generated clients write it.
    pub(crate) fn has_flag(&self, name: &str) -> bool {
        let value = self.query.and_then(|query| query.strip_prefix(name));
        matches!(value, Some("" | "=true"))
    }

    /// Returns whether the client may have lost the `body` of this request.
    ///
    /// When MinIO's client fails over to another server, it sends an empty body of undeclared
    /// length. After a 503, it repeats the request with its real body.
    pub(crate) fn may_have_lost(&self, body: &Body) -> bool {
        self.body_bytes.is_none() && matches!(body, Body::Complete(bytes) if bytes.is_empty())
    }
}

/// Returns the value of a query parameter, or `None` if it is missing or empty.
pub(crate) fn parameter<'a>(query: Option<&'a str>, name: &str) -> Option<&'a str> {
    query?
        .split('&')
        .filter_map(|pair| pair.split_once('='))
        .find(|(key, _)| *key == name)
        .map(|(_, value)| value)
        .filter(|value| !value.is_empty())
}

/// Like [`parameter`], but percent-decodes the value.
pub(crate) fn decoded_parameter<'a>(query: Option<&'a str>, name: &str) -> Option<Cow<'a, str>> {
    form_urlencoded::parse(query?.as_bytes())
        .find(|(key, _)| key == name)
        .map(|(_, value)| value)
        .filter(|value| !value.is_empty())
}

/// Access to the headers of a request.
pub trait Headers {
    /// Returns the first two values of the header `name`, so that a caller can detect a repeated
    /// header.
    fn values(&self, name: &str) -> [Option<&[u8]>; 2];

    /// Returns the last value of the header `name`, or `None` if the header is missing.
    fn last(&self, name: &str) -> Option<&[u8]>;

    /// Returns the last value of the header `name`, or `None` if it is missing or not UTF-8.
    fn text(&self, name: &str) -> Option<&str> {
        std::str::from_utf8(self.last(name)?).ok()
    }
}

/// The sender of a request, as identified by its connection.
pub struct Client<'a> {
    /// The other end of the connection, or the client whose certificate a trusted TLS proxy
    /// forwards.
    pub peer: &'a Peer,
    /// Why the client could not be identified, for example behind a TLS proxy. If set, the
    /// permissions of `peer` must not be used.
    pub peer_error: Option<&'a ApiError>,
    /// The APIs of the port to which the client has connected.
    pub port: PortApis,
    /// The last API key that was sent as a token on this connection.
    pub last_token: &'a TokenIdentityCache,
    /// Returns the chain that the connection has presented, followed by the certificate that a
    /// proxy has forwarded, if any. A reload checks that the new TLS settings accept them.
    pub certificates: &'a dyn Fn() -> Vec<CertificateChain>,
}

/// The certificate of a client or a proxy, followed by those of its issuers.
pub type CertificateChain = Vec<CertificateDer<'static>>;

impl<'a> Client<'a> {
    /// Returns whether the client has presented a certificate that the TLS settings accept.
    pub(crate) fn has_certificate(&self) -> bool {
        self.peer_error.is_none() && self.peer.identity.is_ok()
    }

    /// Returns the peer for routes that don't require a certificate. A client that could not be
    /// identified is treated as anonymous.
    pub(crate) fn peer_or_anonymous(&self) -> Cow<'a, Peer> {
        match self.peer_error {
            None => Cow::Borrowed(self.peer),
            Some(_) => Cow::Owned(Peer {
                ip: self.peer.ip,
                identity: Err(AuthenticationError::NoCertificate),
            }),
        }
    }
}

/// Caches the identity of a connection's last valid token, because deriving an identity costs more
/// than serving a request.
#[derive(Default)]
pub struct TokenIdentityCache {
    token: RefCell<Option<VerifiedToken>>,
    /// Identity that has signed the last valid AWS KMS request.
    signer: RefCell<Option<Identity>>,
}

struct VerifiedToken {
    text: SecretBytes,
    identity: Identity,
    /// Unix time at which the token expires. `None` for an API key.
    expires_at: Option<i64>,
    /// Digest of the login roles and token secrets with which the token was verified.
    logins_digest: u64,
}

impl VerifiedToken {
    fn verify(text: &str, logins: &Logins) -> Result<Self, AuthenticationError> {
        let (identity, expires_at) = match ChildToken::verify(text) {
            Some(child) => (child.identity, Some(child.expires_at)),
            None if text.starts_with(LOGIN_TOKEN_PREFIX) => match logins.verify(text) {
                Ok(token) => (token.identity, Some(token.expires_at)),
                Err(TokenError::NotAuthentic) => {
                    return Err(AuthenticationError::InvalidLoginToken);
                }
                Err(TokenError::RoleChanged) => return Err(AuthenticationError::RoleChanged),
            },
            None => {
                let key = ApiKey::parse(text).map_err(|_| AuthenticationError::InvalidToken)?;
                (key.identity(), None)
            }
        };

        Ok(Self {
            text: SecretBytes::new(text.into()),
            identity,
            expires_at,
            logins_digest: logins.digest(),
        })
    }

    fn identity(&self) -> Result<Identity, AuthenticationError> {
        match self.expires_at {
            Some(at) if at <= Timestamp::now().seconds => Err(AuthenticationError::ExpiredToken),
            _ => Ok(self.identity.clone()),
        }
    }
}

impl TokenIdentityCache {
    /// Returns the identity of the last valid token or signature, or `None` if the connection has
    /// sent none.
    pub fn identity(&self) -> Option<Identity> {
        let token_identity = self
            .token
            .borrow()
            .as_ref()
            .and_then(|token| token.identity().ok());
        token_identity.or_else(|| self.signer.borrow().clone())
    }

    /// Records the identity that has signed a request.
    pub(crate) fn record_signer(&self, identity: &Identity) {
        self.signer.replace(Some(identity.clone()));
    }

    /// Returns the identity of `token`, which is an API key, a child token or a login token.
    pub(crate) fn identify(
        &self,
        token: &str,
        logins: &Logins,
    ) -> Result<Identity, AuthenticationError> {
        let mut last = self.token.borrow_mut();
        if let Some(cached) = last.as_ref()
            && cached.logins_digest == logins.digest()
            && bool::from(cached.text.expose().ct_eq(token.as_bytes()))
        {
            return cached.identity();
        }

        last.insert(VerifiedToken::verify(token, logins)?)
            .identity()
    }
}

/// A body that has not been read yet.
pub trait BodyReceiver {
    /// Reads the whole body within `timeout`, and reserves memory for it. A body of more than
    /// `limit` bytes is [`Body::TooLarge`]. If `limit` is 0, the body is read and discarded.
    ///
    /// May be called again only after [`Body::TooLarge`], to discard the rest.
    fn receive(&mut self, limit: usize, timeout: Duration) -> impl Future<Output = Body>;

    /// Reserves memory for a response of `bytes`, reusing the memory that was reserved for the
    /// request body. Returns `false` if there is not enough.
    fn reserve_response(&mut self, bytes: usize) -> bool;
}

/// A body that was read before the request was authorized.
pub(crate) struct ReceivedBody<'a, R> {
    pub(crate) body: Body,
    pub(crate) receiver: &'a mut R,
}

impl<R: BodyReceiver> BodyReceiver for ReceivedBody<'_, R> {
    async fn receive(&mut self, _limit: usize, _timeout: Duration) -> Body {
        std::mem::replace(&mut self.body, Body::Aborted)
    }

    fn reserve_response(&mut self, bytes: usize) -> bool {
        self.receiver.reserve_response(bytes)
    }
}

/// Result of reading a request body.
pub enum Body {
    /// The complete body.
    Complete(Bytes),
    /// The body exceeded the limit. The rest was not read.
    TooLarge,
    /// The client stopped sending before the end of the body.
    Aborted,
    /// The body did not arrive in time.
    TimedOut,
    /// The server has no memory available for the request at the moment.
    Overloaded,
}

impl Body {
    /// Returns the complete body, or `ApiError::InvalidBody` if it was not fully received.
    pub(crate) fn complete(self) -> Result<Bytes, ApiError> {
        match self {
            Self::Complete(body) => Ok(body),
            Self::TooLarge | Self::Aborted | Self::TimedOut | Self::Overloaded => {
                Err(ApiError::InvalidBody)
            }
        }
    }
}
