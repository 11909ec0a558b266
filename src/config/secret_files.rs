//! Hides a secret that was configured where the path of its file belongs, so that no message quotes
//! it.

use std::path::Path;

use keswick_base::text::misplaced_secret::{HIDDEN_PATH, looks_like_secret};
use zeroize::Zeroizing;

/// Path suffixes of the settings that name an existing file with a secret.
const SECRET_FILES: [&str; 6] = [
    "join_secret.file",
    "masterKeyPath",
    "root_key.file",
    "tls.key",
    "token_file",
    "token_secrets",
];

/// Replaces the `value` of `setting` if it should be the path of a secret's file, but looks like
/// the secret itself.
pub(crate) fn hide_secret_given_as_path(setting: &str, value: &mut Zeroizing<String>) {
    if SECRET_FILES.iter().any(|end| setting.ends_with(end))
        && looks_like_secret(value)
        && !Path::new(&**value).exists()
    {
        *value = Zeroizing::new(HIDDEN_PATH.to_owned());
    }
}
