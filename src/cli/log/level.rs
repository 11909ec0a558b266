//! `kes log level`: shows or temporarily changes the levels of a server's error log.

use keswick_base::text::quoting::quote;
use keswick_config::LogLevel;
use keswick_wire::log_level::{LogLevels, ModuleLevel, ModuleLevelOverride};

use super::args::LogLevelArgs;
use crate::args::duration;
use crate::connect;
use crate::failure::{Failure, NO_PREFIX, OrFailure};
use crate::terminal::output::Output;

const COMMAND: &str = "kes log level";

/// Runs `kes log level`.
pub(crate) async fn run(args: &LogLevelArgs) -> Result<(), Failure> {
    let changes = changes(args)?;
    let client = connect::connect(&args.connection)?.client;
    if client.endpoints().len() > 1 {
        let message = "several servers are configured; specify one with '--server'";
        return Err(Failure::Refused(message.to_owned()));
    }

    let mut levels = LogLevels::default();
    for change in &changes {
        levels = client.log_level(change).await.or_failure(NO_PREFIX)?;
    }

    let output = Output::detect();
    if args.json {
        output.print_json(&levels, output.terminal)
    } else {
        output.print(&text(&levels))
    }
}

/// Returns the level changes to request. Without arguments, returns one empty change, which only
/// queries the current levels.
fn changes(args: &LogLevelArgs) -> Result<Vec<ModuleLevelOverride>, Failure> {
    let seconds = args.time.to_std().map_or(0, |time| time.as_secs());
    if seconds == 0 {
        let message = "'--for' must be at least 1s";
        return Err(Failure::usage(COMMAND, message));
    }
    if args.rest.is_empty() {
        return Ok(vec![ModuleLevelOverride::default()]);
    }

    let change = |text: &String| {
        let (module, level) = text.split_once('=').ok_or_else(|| {
            let message = format!("{} is not of the form module=level", quote(text));
            Failure::usage(COMMAND, message)
        })?;
        let level =
            LogLevel::parse(level).map_err(|error| Failure::usage(COMMAND, error.to_string()))?;
        Ok(ModuleLevelOverride {
            module: module.to_owned(),
            level: level.to_string(),
            seconds,
        })
    };
    args.rest.iter().map(change).collect()
}

/// Formats the default level, followed by one line for each module that has its own level.
fn text(levels: &LogLevels) -> String {
    let line = |level: &ModuleLevel| {
        let time_left = match level.seconds {
            0 => String::new(),
            seconds => {
                let nanos = seconds.saturating_mul(1_000_000_000);
                format!(" for {}", duration::format(nanos))
            }
        };
        format!("{:<10} {}{time_left}\n", level.module, level.level)
    };

    let is_changed = |module: &str| {
        levels
            .temporary
            .iter()
            .any(|change| change.module == module)
    };
    let lines = levels
        .configured
        .iter()
        .filter(|level| !is_changed(&level.module))
        .chain(&levels.temporary)
        .map(line);
    format!("{:<10} {}\n", "*", levels.default) + &lines.collect::<String>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_temporary_level_overrides_the_configured_level() {
        let level = |module: &str, level: &str, seconds| ModuleLevel {
            module: module.to_owned(),
            level: level.to_owned(),
            seconds,
        };
        let levels = LogLevels {
            default: "INFO".to_owned(),
            configured: vec![level("raft", "WARN", 0), level("api", "ERROR", 0)],
            temporary: vec![level("raft", "DEBUG", 600)],
        };
        let expected = "*          INFO\napi        ERROR\nraft       DEBUG for 10m0s\n";
        assert_eq!(text(&levels), expected);
    }
}
