//! Handler of `/v1/log/level`, which temporarily changes the log level of a module on this node.

use std::time::{Duration, Instant};

use keswick_access::Request;
use keswick_access::audit::Detail;
use keswick_telemetry::levels::{EffectiveLevels, Module, TemporaryLevel};
use keswick_telemetry::slog::Severity;
use keswick_wire::go_json::to_go_json;
use keswick_wire::log_level::{LogLevels, ModuleLevel, parse_change};

use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::incoming::Body;
use crate::message::reply::Reply;

/// Default duration of a temporary log level.
const LOG_LEVEL_DURATION_DEFAULT: Duration = Duration::from_secs(10 * 60);

/// Maximum duration of a temporary log level. Longer changes belong in the configuration.
const LOG_LEVEL_DURATION_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Changes a log level if the body names a module, and responds with the levels in effect.
pub(crate) fn change(api: &Api, request: &Request<'_>, body: &Body) -> Result<Reply, ApiError> {
    let Body::Complete(body) = body else {
        return Err(ApiError::InvalidBody);
    };
    let change = parse_change(body).map_err(|_| ApiError::InvalidBody)?;

    if !change.module.is_empty() {
        let module = Module::parse(&change.module)
            .ok_or_else(|| ApiError::UnknownLogModule(change.module.clone()))?;
        let severity = Severity::parse(&change.level)
            .ok_or_else(|| ApiError::InvalidLogLevel(change.level))?;
        let duration = match change.seconds {
            0 => LOG_LEVEL_DURATION_DEFAULT,
            seconds => Duration::from_secs(seconds).min(LOG_LEVEL_DURATION_MAX),
        };

        let seconds = duration.as_secs();
        let detail = format!("level {severity} of {} for {seconds} s", module.name());
        request.add_detail("change", Detail::Text(detail));
        api.error_log.change_level(TemporaryLevel {
            module,
            severity,
            until: Instant::now() + duration,
        });
        tracing::info!(to = %severity, seconds, "log level of {} changed", module.name());
    }

    Ok(Reply::json(to_go_json(&to_wire(&api.error_log.levels()))))
}

fn to_wire(levels: &EffectiveLevels) -> LogLevels {
    let configured = levels
        .configured
        .modules
        .iter()
        .map(|(module, severity)| ModuleLevel {
            module: module.name().to_owned(),
            level: severity.to_string(),
            seconds: 0,
        });

    let temporary = levels.temporary.iter().map(|change| ModuleLevel {
        module: change.module.name().to_owned(),
        level: change.severity.to_string(),
        // Round up, so that a change that is still active doesn't show as expired.
        seconds: change
            .time_left()
            .as_millis()
            .div_ceil(1000)
            .try_into()
            .unwrap_or(u64::MAX),
    });

    LogLevels {
        default: levels.configured.default.to_string(),
        configured: configured.collect(),
        temporary: temporary.filter(|change| change.seconds > 0).collect(),
    }
}
