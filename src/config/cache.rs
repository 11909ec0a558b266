//! The `cache` section, which sets how long keys are kept in memory.

use std::time::Duration;

use keswick_base::text::duration::GoDuration;

use crate::error::ConfigError;
use crate::reader::Reader;
use crate::section::Section;

/// Default for `cache.expiry.any`, as documented by MinIO KES. Due to a bug, MinIO KES actually
/// uses 30 s for `any` and no expiry for `unused`.
const EXPIRY_ANY_DEFAULT: Duration = Duration::from_secs(5 * 60);
const EXPIRY_UNUSED_DEFAULT: Duration = Duration::from_secs(30);

/// Settings of `cache.expiry`.
pub struct CacheConfig {
    /// Interval at which the whole cache is cleared. Never zero.
    pub any: Duration,
    /// Time after which an unused entry is dropped. Never zero.
    pub unused: Duration,
    /// How long entries are kept while the keystore is offline. With zero, the normal expiry
    /// applies.
    pub offline: Duration,
}

/// Unvalidated values of the `cache` section.
#[derive(Default)]
pub(crate) struct RawCacheConfig {
    any: GoDuration,
    unused: GoDuration,
    offline: GoDuration,
}

impl RawCacheConfig {
    /// Reads the `cache` section of `root`.
    pub(crate) fn read(reader: &mut Reader<'_>, root: &mut Section) -> Self {
        let mut raw = Self::default();
        if let Some(mut cache) = reader.subsection(root, "cache") {
            if let Some(mut expiry) = reader.subsection(&mut cache, "expiry") {
                raw.any = reader.duration(&mut expiry, "any");
                raw.unused = reader.duration(&mut expiry, "unused");
                raw.offline = reader.duration(&mut expiry, "offline");
                reader.close(&expiry);
            }
            reader.close(&cache);
        }
        raw
    }

    /// Validates the section and applies the defaults.
    pub(crate) fn resolve(self) -> Result<CacheConfig, ConfigError> {
        Ok(CacheConfig {
            any: resolve_expiry("cache expiry", self.any, EXPIRY_ANY_DEFAULT)?,
            unused: resolve_expiry("cache unused expiry", self.unused, EXPIRY_UNUSED_DEFAULT)?,
            offline: resolve_expiry("offline cache expiry", self.offline, Duration::ZERO)?,
        })
    }
}

/// Validates an expiry, and replaces zero with `default`. `what` names the setting in the error.
fn resolve_expiry(
    what: &'static str,
    value: GoDuration,
    default: Duration,
) -> Result<Duration, ConfigError> {
    match value.to_std() {
        Some(Duration::ZERO) => Ok(default),
        Some(expiry) => Ok(expiry),
        None => Err(ConfigError::NegativeExpiry { what, value }),
    }
}
