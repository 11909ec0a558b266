//! The directory in which the program remembers facts between its runs.

use std::path::PathBuf;

use super::system;

/// Returns the cache directory of the systemd service or of the user, or `None` if the environment
/// names neither. The directory may not exist yet.
pub fn directory() -> Option<PathBuf> {
    let variable = |name| {
        std::env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };

    if let Some(service_cache) = variable("CACHE_DIRECTORY") {
        return Some(service_cache);
    }
    let user_cache = match variable("XDG_CACHE_HOME") {
        Some(directory) => directory,
        None => variable(system::HOME_VARIABLE)?.join(".cache"),
    };
    Some(user_cache.join("kes"))
}
