//! Request and response bodies of `/v1/log/level`, a route that MinIO KES doesn't have.

use keswick_base::text::json_object::{self as object, Members, is_field};
use serde::de::MapAccess;
use serde::{Deserialize, Serialize};

use crate::go_json;
use crate::request::InvalidBody;
use crate::status::reader;

/// Request body of `/v1/log/level`, which temporarily changes the log level of one module.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(default))]
pub struct ModuleLevelOverride {
    /// Name of the module, as in `log.levels` of the configuration. If empty, nothing is changed.
    pub module: String,
    /// New log level, written as in the configuration.
    pub level: String,
    /// Duration of the change. 0 selects the server's default.
    pub seconds: u64,
}

impl<'de> Members<'de> for ModuleLevelOverride {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        if is_field(name, "module") {
            self.module = object::text(map)?;
        } else if is_field(name, "level") {
            self.level = object::text(map)?;
        } else if is_field(name, "seconds") {
            self.seconds = map.next_value::<Option<u64>>()?.unwrap_or_default();
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

/// Encodes the request body of `/v1/log/level`.
pub fn encode_change(change: &ModuleLevelOverride) -> Vec<u8> {
    go_json::to_go_json(change)
}

/// Parses the request body of `/v1/log/level`.
///
/// # Errors
///
/// [`InvalidBody`] if the body is empty, is not JSON, or has a field of the wrong type.
pub fn parse_change(body: &[u8]) -> Result<ModuleLevelOverride, InvalidBody> {
    object::parse(body).map_err(|_| InvalidBody)
}

/// Response body of `/v1/log/level`: the log levels in effect.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LogLevels {
    /// Level of the modules without their own setting.
    pub default: String,
    /// Levels of individual modules from the configuration.
    pub configured: Vec<ModuleLevel>,
    /// Temporary changes, which override the configured levels.
    pub temporary: Vec<ModuleLevel>,
}

/// Log level of one module.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ModuleLevel {
    /// Name of the module.
    pub module: String,
    /// `DEBUG`, `INFO`, `WARN` or `ERROR`, optionally with an offset, as in `ERROR+1`.
    pub level: String,
    /// Seconds until the level expires, or 0 if it is permanent.
    pub seconds: u64,
}

reader!(parse_log_levels -> LogLevels, "/v1/log/level");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_change_round_trips() {
        let raft = ModuleLevelOverride {
            module: "raft".to_owned(),
            level: "debug".to_owned(),
            seconds: 600,
        };
        let body = encode_change(&raft);
        let expected = b"{\"module\":\"raft\",\"level\":\"debug\",\"seconds\":600}\n";
        assert_eq!(body, expected);
        assert_eq!(parse_change(&body), Ok(raft));
        assert_eq!(parse_change(b"{}"), Ok(ModuleLevelOverride::default()));
        for body in [&b""[..], b"[]", b"{\"seconds\":-1}"] {
            assert_eq!(parse_change(body), Err(InvalidBody));
        }
    }
}
