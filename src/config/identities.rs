//! Normalizes the [identities](keswick_base::identity::Identity) in a configuration, and warns
//! about those that can't match any client.
//!
//! The canonical form of an identity is 64 hexadecimal digits in lower case. Other spellings, such
//! as upper case, are normalized to that form.

use std::collections::HashSet;

use keswick_base::identity::Identity;
use keswick_base::text::redaction::API_KEY_PREFIX;
use keswick_base::text::user_input;

use crate::file::File;
use crate::reader::WARNINGS_MAX;

/// Values of `admin.identity` that deliberately disable the admin.
const NO_ADMIN: [&str; 2] = ["disabled", "_"];

/// Minimum number of hex digits for a value to be treated as a mistyped identity. Shorter values
/// are treated as names.
const DIGITS_MIN: usize = 32;

const IDENTITY_FORMAT_HINT: &str = "write the 64 hexadecimal digits that 'kes identity of' prints";

/// Reads the identities of a configuration.
pub(crate) struct IdentityReader {
    /// Valid identities that appear in the configuration in their canonical form.
    canonical: HashSet<Identity>,
    /// One warning for each identity that is probably a mistake.
    pub(crate) warnings: Vec<String>,
}

impl IdentityReader {
    pub(crate) fn new(file: &File) -> Self {
        let configured = file
            .policies
            .iter()
            .flat_map(|policy| &policy.identities)
            .chain(&file.tls.proxy_identities)
            .chain([&file.admin])
            .map(|text| Identity::from(text.as_str()));

        Self {
            canonical: configured.filter(Identity::is_key_hash).collect(),
            warnings: Vec::new(),
        }
    }

    /// Returns the admin identity. A value that can't match any client key disables the admin, and
    /// existing configurations rely on this.
    pub(crate) fn admin(&mut self, text: &str) -> Identity {
        let admin = self.normalize_unless_duplicate(text);
        if !admin.is_key_hash() && !NO_ADMIN.contains(&user_input::trim_input(text)) {
            let mistake = if self.is_duplicate(text) {
                "also has a policy, or is a proxy".to_owned()
            } else {
                describe_mistake(text).unwrap_or_else(|| "is not the identity of a key".to_owned())
            };
            self.warn(format!(
                "'admin.identity' {mistake}, so the server has no admin; {IDENTITY_FORMAT_HINT}, \
                 or 'disabled'"
            ));
        }

        admin
    }

    /// Normalizes the identities in the list setting `key`, and warns about probable mistakes.
    pub(crate) fn list(&mut self, key: &str, texts: &[String]) -> Vec<Identity> {
        let mut identities = Vec::with_capacity(texts.len());
        for text in texts {
            if let Some(mistake) = describe_list_mistake(text) {
                self.warn(format!(
                    "'{key}' has an entry that {mistake}; {IDENTITY_FORMAT_HINT}"
                ));
            }

            identities.push(self.normalize_unless_duplicate(text));
        }
        identities
    }

    /// Normalizes an identity. A duplicate is deliberately left as it is, so that it matches no
    /// client and only the canonical entry takes effect.
    fn normalize_unless_duplicate(&self, text: &str) -> Identity {
        if self.is_duplicate(text) {
            Identity::from(text)
        } else {
            Identity::from_user_input(text)
        }
    }

    /// Returns whether `text` is another spelling of an identity that the configuration also has in
    /// its canonical form. Older releases ignored other spellings, so existing configurations may
    /// contain both.
    fn is_duplicate(&self, text: &str) -> bool {
        let identity = Identity::from_user_input(text);
        identity.as_str() != text && self.canonical.contains(&identity)
    }

    fn warn(&mut self, text: String) {
        if self.warnings.len() < WARNINGS_MAX {
            self.warnings.push(text);
        }
    }
}

/// Returns an explanation if the entry `text` of a list of identities is probably a mistake.
fn describe_list_mistake(text: &str) -> Option<String> {
    if let Some(mistake) = describe_mistake(text) {
        return Some(mistake);
    }

    let is_placeholder = text.is_empty() || NO_ADMIN.contains(&text);
    let is_usable = is_placeholder || Identity::from_user_input(text).is_key_hash();
    (!is_usable).then(|| "no client can have".to_owned())
}

/// Returns an explanation if `text` looks like a mistyped identity. The explanation doesn't quote
/// `text`, which may be a secret.
fn describe_mistake(text: &str) -> Option<String> {
    let text = user_input::trim_input(text);
    if text.starts_with(API_KEY_PREFIX) {
        return Some("is an API key".to_owned());
    }

    let digits = text.chars().filter(char::is_ascii_hexdigit).count();
    let has_only_digits = text
        .chars()
        .all(|char| char.is_ascii_hexdigit() || matches!(char, ':' | '-' | ' '));
    let is_mistyped = has_only_digits && digits >= DIGITS_MIN && text.len() != 64;
    is_mistyped.then(|| format!("has {} characters", text.len()))
}
