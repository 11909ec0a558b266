//! Formats the state, rotation schedule and last use of a key, as `kes key info` shows them.

use keswick_base::clock::Timestamp;
use keswick_base::text::printable::escape_for_display;
use keswick_wire::key::{KeyDescription, KeyLastUse};

use crate::terminal::time;
use crate::terminal::time::format_hours;

/// Formats the state, rotation schedule and last use of a key, one line each. Omits values that are
/// not set.
pub(crate) fn status_text(key: &KeyDescription) -> String {
    let mut text = String::new();
    let mut line = |label: &str, value: &str| text.push_str(&format!("\n{label:<11} {value}"));
    if !key.state.is_enabled() {
        line("State", &escape_for_display(key.state.name()));
    }
    if let (Some(every), Some(next)) = (key.rotate_every_hours, key.rotate_in_hours) {
        let every = format_hours(u64::from(every));
        let next = format_hours(next);
        line("Rotation", &format!("every {every}, next in {next}"));
    }
    if key.last_use.is_some() {
        line("Last use", &last_use_text(key.last_use.as_ref()));
    }
    text
}

/// Formats the hour in which a key was last used, and for which operations.
pub(crate) fn last_use_text(last: Option<&KeyLastUse>) -> String {
    let Some(last) = last else {
        return "-".to_owned();
    };

    let at = time::format_in_server_zone(&last.at);
    // The time has the form `2026-11-22 05:00:00`, and becomes `2026-11-22 05:00-05:59`. Cut off
    // the seconds, and extract the hour.
    let at = at.get(..16).unwrap_or(&at);
    let operations = last.operations.join(", ");
    let hour = at.get(11..13).unwrap_or_default();

    // A use in the future was recorded with a wrong clock, so its real time is unknown.
    let is_ahead = Timestamp::parse_rfc3339(&last.at)
        .is_some_and(|at| at.seconds > Timestamp::now().seconds + 3600);
    let clock_warning = if is_ahead {
        ", by a wrong clock: it may be in use"
    } else {
        ""
    };

    format!(
        "{at}-{hour}:59{} ({}){clock_warning}",
        time::zone_suffix(),
        escape_for_display(&operations)
    )
}
