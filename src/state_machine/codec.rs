//! Encoding of persisted data: a version byte, followed by bincode 2 in its standard configuration
//! (little endian, variable-length integers). This is the only module that uses bincode.
//!
//! The format is specified at <https://github.com/bincode-org/bincode/blob/v2.0.1/docs/spec.md>.
//! Golden bytes in `testdata` pin the encoding of every persisted type.

use bincode::config;
use keswick_base::limits::ENCODED_BYTES_MAX;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Version byte of the encoding that all releases can read. Types with a newer encoding define
/// their own version.
pub const VERSION: u8 = 1;

/// Memory limit for the bincode decoder. It is large enough for any output of [`encode`]: bincode
/// counts integers at their in-memory size, which is up to 16 times their encoded size.
const DECODER_MEMORY_MAX: usize = 16 * ENCODED_BYTES_MAX;

/// Error from encoding or decoding.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// bincode can't encode the type.
    #[error("failed to encode: {0}")]
    Encode(#[source] bincode::error::EncodeError),
    /// The encoding exceeds [`ENCODED_BYTES_MAX`] or the size limit of a record.
    #[error("encoded value of {bytes} bytes exceeds the limit of {limit} bytes")]
    TooLarge {
        /// Size of the encoding in bytes.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The input is empty.
    #[error("the encoding is empty")]
    Empty,
    /// The version byte is unknown. Most likely a newer release wrote the data.
    #[error("unsupported encoding version {0}")]
    UnknownVersion(u8),
    /// The bytes are corrupted, or encode a different type.
    #[error("failed to decode: {0}")]
    Decode(#[source] bincode::error::DecodeError),
    /// Unexpected bytes follow the decoded value. Holds the number of bytes.
    #[error("{0} bytes follow the encoded value")]
    TrailingBytes(usize),
    /// A command (a batch of operations, each with a request ID) has different numbers of request
    /// IDs and operations.
    #[error("the command has different numbers of requests and operations")]
    Unequal,
    /// A stored record has an invalid ID. Holds the length of the ID.
    #[error("a record has an unknown id of {0} bytes")]
    UnknownRecord(usize),
}

/// Likely cause of a decoding error: a newer release or corruption.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DecodeErrorCause {
    /// The version byte shows that a newer release wrote the data.
    Newer,
    /// This release doesn't recognize part of the encoding. If the bytes are intact, a newer
    /// release may have written them.
    Unknown,
    /// The data is corrupted.
    Damaged,
}

impl CodecError {
    /// Returns whether this error points to a newer release or to corruption.
    pub fn likely_cause(&self) -> DecodeErrorCause {
        match self {
            Self::UnknownVersion(version) if *version > VERSION => DecodeErrorCause::Newer,
            Self::Decode(_) | Self::TrailingBytes(_) | Self::UnknownRecord(_) => {
                DecodeErrorCause::Unknown
            }
            // A newer release would not write a lower version, so such a version means corruption.
            Self::UnknownVersion(_)
            | Self::Encode(_)
            | Self::TooLarge { .. }
            | Self::Empty
            | Self::Unequal => DecodeErrorCause::Damaged,
        }
    }
}

/// Encodes `value` in the format version that all releases can read.
///
/// # Errors
///
/// [`CodecError::TooLarge`] if the encoding exceeds [`ENCODED_BYTES_MAX`]. [`CodecError::Encode`]
/// if bincode can't encode `T`, for example a sequence of unknown length.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, CodecError> {
    encode_as(VERSION, value)
}

/// Encodes `value` with the version byte `version`, for types that have a newer encoding.
///
/// # Errors
///
/// [`CodecError::TooLarge`] if the encoding exceeds the limit. [`CodecError::Encode`] if bincode
/// can't encode `T`.
pub fn encode_as<T: Serialize + ?Sized>(version: u8, value: &T) -> Result<Vec<u8>, CodecError> {
    let mut bytes = vec![version];
    bincode::serde::encode_into_std_write(value, &mut bytes, config::standard())
        .map_err(CodecError::Encode)?;
    check_length(bytes.len(), ENCODED_BYTES_MAX)?;
    Ok(bytes)
}

/// Decodes the output of [`encode`]. Safe for untrusted input, because memory use is bounded by a
/// multiple of the size limit.
///
/// # Errors
///
/// [`CodecError`] if the format version is unknown, or `bytes` is not exactly one encoded `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decode_as(VERSION, bytes)
}

/// Decodes the output of [`encode_as`].
///
/// # Errors
///
/// [`CodecError`] if the format version differs from `version`, or `bytes` is not exactly one
/// encoded `T`.
pub fn decode_as<T: DeserializeOwned>(version: u8, bytes: &[u8]) -> Result<T, CodecError> {
    match decode_start(version, bytes)? {
        (value, []) => Ok(value),
        (_, rest) => Err(CodecError::TrailingBytes(rest.len())),
    }
}

/// Returns the version byte of an encoding.
///
/// # Errors
///
/// [`CodecError::Empty`] if `bytes` is empty.
pub fn version(bytes: &[u8]) -> Result<u8, CodecError> {
    bytes.first().copied().ok_or(CodecError::Empty)
}

/// Decodes the first value in a buffer with the given format version. Also returns the remaining
/// bytes, for [`decode_rest`].
pub(crate) fn decode_start<T: DeserializeOwned>(
    version: u8,
    bytes: &[u8],
) -> Result<(T, &[u8]), CodecError> {
    check_length(bytes.len(), ENCODED_BYTES_MAX)?;
    match bytes.split_first() {
        Some((version_byte, encoded)) if *version_byte == version => decode_part(encoded),
        Some((version_byte, _)) => Err(CodecError::UnknownVersion(*version_byte)),
        None => Err(CodecError::Empty),
    }
}

/// Decodes the remaining bytes of an encoding, which must be exactly one value.
pub(crate) fn decode_rest<T: DeserializeOwned>(encoded: &[u8]) -> Result<T, CodecError> {
    match decode_part(encoded)? {
        (value, []) => Ok(value),
        (_, rest) => Err(CodecError::TrailingBytes(rest.len())),
    }
}

/// Decodes one value without a version byte, and returns it together with the remaining bytes.
fn decode_part<T: DeserializeOwned>(encoded: &[u8]) -> Result<(T, &[u8]), CodecError> {
    let config = config::standard().with_limit::<DECODER_MEMORY_MAX>();
    let (value, length) =
        bincode::serde::decode_from_slice(encoded, config).map_err(CodecError::Decode)?;
    Ok((value, encoded.get(length..).unwrap_or_default()))
}

/// Checks the size of an encoding.
///
/// # Errors
///
/// [`CodecError::TooLarge`] if `bytes` exceeds `limit`.
pub(crate) fn check_length(bytes: usize, limit: usize) -> Result<(), CodecError> {
    if bytes > limit {
        Err(CodecError::TooLarge { bytes, limit })
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
