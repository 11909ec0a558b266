//! Accepts non-standard YAML that MinIO KES accepts.
//!
//! The parser of MinIO KES doesn't require whitespace before a comment, and allows tabs as
//! indentation inside brackets. This module rewrites such a construct to standard YAML without
//! changing line numbers, and the text is then parsed again.

use granit_parser::{ErrorKind, ScanError, Scanner, StrInput, TokenType};
use zeroize::Zeroizing;

/// Returns a copy of `text` with the syntax error fixed. Returns `None` if MinIO KES doesn't
/// tolerate this error either.
pub(crate) fn fix_syntax_error(text: &str, error: &ScanError) -> Option<Zeroizing<String>> {
    let offset = error.marker().byte_offset()?;
    let (before, after) = text.split_at_checked(offset)?;

    match error.kind() {
        ErrorKind::CommentNotSeparated => Some(concat_zeroizing(&[before, " ", after])),
        ErrorKind::TabInBlockIndentation => {
            let line_start = before.rfind(['\n', '\r']).map_or(0, |end| end + 1);
            let (lines, indentation) = before.split_at(line_start);
            let spaces = " ".repeat(indentation.len());
            ends_in_brackets(lines).then(|| concat_zeroizing(&[lines, &spaces, after]))
        }
        ErrorKind::UnknownQuotedScalarEscape => {
            let escape = offset + find_escaped_apostrophe(after)?;
            Some(concat_zeroizing(&[&text[..escape], &text[escape + 1..]]))
        }
        _ => None,
    }
}

/// Concatenates `parts`. Allocates only once, because a growing buffer would leave unwiped copies
/// in memory.
fn concat_zeroizing(parts: &[&str]) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::with_capacity(
        parts.iter().map(|part| part.len()).sum(),
    ));
    for part in parts {
        text.push_str(part);
    }
    text
}

/// Returns whether a bracket or brace is still open at the end of `text`.
fn ends_in_brackets(text: &str) -> bool {
    let mut depth = 0_usize;
    for token in Scanner::new(StrInput::new(text)).map_while(Result::ok) {
        match token.token_type() {
            TokenType::FlowSequenceStart { .. } | TokenType::FlowMappingStart { .. } => depth += 1,
            TokenType::FlowSequenceEnd { .. } | TokenType::FlowMappingEnd { .. } => {
                depth = depth.saturating_sub(1);
            }
            _ => {}
        }
    }
    depth > 0
}

/// Returns the offset of the first `\'` in the double-quoted string at the start of `quoted`.
fn find_escaped_apostrophe(quoted: &str) -> Option<usize> {
    let mut characters = quoted.char_indices().skip(1);
    while let Some((offset, character)) = characters.next() {
        match character {
            '"' => return None,
            '\\' if characters.next()?.1 == '\'' => return Some(offset),
            _ => {}
        }
    }
    None
}
