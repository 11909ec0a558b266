//! Reads the path of a request as Vault does.
//!
//! Vault first cleans the encoded path, and redirects the client if that changes it. It then
//! decodes the whole path once, so an encoded slash separates segments too. It rejects the dot
//! segments that only the decoding reveals.

use std::borrow::Cow;

use crate::message::path::{decode, is_clean};

/// The path of a request that may be for the Vault API.
pub(super) struct VaultPath<'a> {
    /// The decoded path, or the encoded one if it has a malformed escape.
    pub(super) decoded: Cow<'a, str>,
    /// Why no route may serve the path, or `None` if one may.
    pub(super) fault: Option<PathFault>,
}

/// Why no route may serve a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PathFault {
    /// The encoded path has an empty segment or a dot segment.
    NotClean,
    /// The path has a malformed escape, an encoded dot segment, or an encoded slash after `/v1`.
    Invalid,
}

impl<'a> VaultPath<'a> {
    /// Decodes and checks the `encoded` path.
    ///
    /// Hot path: doesn't allocate if the path has no escapes.
    pub(super) fn parse(encoded: &'a str) -> Self {
        let decoded = decode(encoded);
        let fault = match &decoded {
            None => Some(PathFault::Invalid),
            Some(_) if !is_clean(encoded) => Some(PathFault::NotClean),
            Some(Cow::Borrowed(_)) => None,
            Some(Cow::Owned(decoded)) => {
                let first_segment = encoded.split('/').nth(1).and_then(decode);
                let is_valid = first_segment.as_deref() == Some("v1") && !has_dot_segment(decoded);
                (!is_valid).then_some(PathFault::Invalid)
            }
        };

        Self {
            decoded: decoded.unwrap_or(encoded.into()),
            fault,
        }
    }
}

/// Returns whether a segment of `path` is `.` or `..`.
pub(super) fn has_dot_segment(path: &str) -> bool {
    path.split('/').any(|segment| matches!(segment, "." | ".."))
}

#[cfg(test)]
mod tests {
    use super::PathFault::{Invalid, NotClean};
    use super::*;

    #[test]
    fn a_path_is_decoded_once_and_has_no_dot_segments() {
        for (encoded, decoded, fault) in [
            ("/%761/a%2Fb/k%2Dx", "/v1/a/b/k-x", None),
            ("/v1/a/k%252Dx", "/v1/a/k%2Dx", None),
            ("/v1/a/%252e%252e/.k", "/v1/a/%2e%2e/.k", None),
            ("/v1/a//k", "/v1/a//k", Some(NotClean)),
            ("/v1/a/../k%2Dx", "/v1/a/../k-x", Some(NotClean)),
            ("/v1/a/%2e%2E/k", "/v1/a/../k", Some(Invalid)),
            ("/v1/a%2F.%2Fk", "/v1/a/./k", Some(Invalid)),
            ("/v1%2Fa/k", "/v1/a/k", Some(Invalid)),
            ("/v1/a/%zz", "/v1/a/%zz", Some(Invalid)),
        ] {
            let path = VaultPath::parse(encoded);
            assert_eq!((&*path.decoded, path.fault), (decoded, fault), "{encoded}");
        }
    }
}
