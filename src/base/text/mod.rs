//! Parses and formats text.

pub mod base64;
pub mod decoding;
pub mod duration;
pub mod json_object;
pub mod lists;
pub mod misplaced_secret;
pub mod printable;
pub mod quoting;
pub mod redaction;
pub mod units;
pub mod user_input;
