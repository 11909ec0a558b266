//! `kes key enable` and `kes key disable`.
//!
//! `kes key disable` warns if it has disabled the
//! [default key](keswick_application_rights::default_keys::DefaultKeys) of an object store.

use keswick_application_rights::default_keys::DefaultKeys;
use keswick_base::text::quoting::quote;
use serde_json::json;

use super::removed_keys::RESTART_ADVICE;
use crate::args::NamesArgs;
use crate::args::positional::Arguments;
use crate::connect;
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::report_change;
use crate::terminal::progress::each_with_progress;
use crate::unchecked::print_notice;
use crate::unconfirmed::change_each;

/// Runs `kes key enable` or `kes key disable`.
pub(crate) async fn set_enabled(is_enabled: bool, args: &NamesArgs) -> Result<(), Failure> {
    let verb = if is_enabled { "enable" } else { "disable" };
    Arguments::new(&format!("kes key {verb}"), &args.rest).required("key name")?;
    let client = connect::connect(&args.connection)?.client;

    let change = async |name: &String| {
        let result = if is_enabled {
            client.enable_key(name, None).await
        } else {
            client.disable_key(name, None).await
        };
        result.or_failure(&format!("failed to {verb} key {}: ", quote(name)))?;

        let line = if is_enabled {
            format!("Enabled key {}. {RESTART_ADVICE}", quote(name))
        } else {
            format!("Disabled key {}", quote(name))
        };
        report_change(
            args.json,
            &line,
            &json!({ "name": name, "state": format!("{verb}d") }),
        )
    };

    if is_enabled {
        return each_with_progress("Enabling", &args.rest, change).await;
    }

    // Unlike enabling, disabling withdraws access. `change_each` therefore also warns of members
    // that have not confirmed the change, and may still serve the key.
    let mut disabled = Vec::new();
    let result = change_each(&client, &args.rest, async |name| {
        change(name).await?;
        disabled.push(name.clone());
        Ok(())
    })
    .await;

    // Search for the default keys last, so that the search doesn't delay the disabling of a leaked
    // key. Also search after a failure, because the keys before the failed one were disabled.
    if !disabled.is_empty() {
        let default_keys = DefaultKeys::find(&client, &disabled).await;
        for name in &disabled {
            default_keys.warn_if_store_may_need(name, print_notice);
        }
    }
    result
}
