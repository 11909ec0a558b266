//! `kes key ls --long` and `--unused`, which show when keys were last used.

use keswick_base::clock::Timestamp;
use keswick_base::text::printable::escape_for_display;
use keswick_base::text::quoting::quote;
use keswick_client::Client;
use keswick_crypto::aws_secret_record::Salts;
use keswick_crypto::signing_secret::CLIENTS_KEY_CREATOR;
use keswick_wire::error::{KEY_NOT_FOUND, NOT_ALLOWED};
use keswick_wire::key::KeyDescription;

use super::args::KeyListArgs;
use super::lifecycle::last_use_text;
use crate::failure::{Failure, OrFailure as _};
use crate::ls;
use crate::terminal::output::{Output, print_note};
use crate::terminal::time;

/// Maximum number of keys with unknown uses that are named.
const NAMED_KEYS_MAX: usize = 10;

pub(super) async fn list(
    client: &Client,
    mut names: Vec<String>,
    args: &KeyListArgs,
) -> Result<(), Failure> {
    names.sort_unstable();
    let mut keys = Vec::with_capacity(names.len());
    for name in &names {
        match client.describe_key_with_versions(name).await {
            Ok(key) => keys.push(key),
            // The key was removed after it was listed.
            Err(error) if error.is_api(404, KEY_NOT_FOUND) => {}
            // A named admin is denied only the keys that the server reserves for itself.
            Err(error) if error.is_api(403, NOT_ALLOWED) && is_admin(client).await => {
                print_note(&format!("the server's own key {} is left out", quote(name)));
            }
            Err(error) => return Err(error).or_failure("failed to describe keys: "),
        }
    }

    let mut unknown = Vec::new();
    if let Some(hours) = args.unused {
        // The server needs its reserved keys whether or not a client uses them.
        keys.retain(|key| {
            key.created_by != CLIENTS_KEY_CREATOR && Salts::parse(&key.created_by).is_none()
        });
        unknown.extend(keys.extract_if(.., |key| is_unused(key, hours).is_none()));
        keys.retain(|key| is_unused(key, hours) == Some(true));
    }

    let output = Output::detect();
    if args.list.json {
        output.print_json(&keys, false)?;
    } else if args.list.quiet {
        ls::print(
            "",
            keys.into_iter().map(|key| key.name).collect(),
            &args.list,
        )?;
    } else if output.terminal || args.unused.is_some() {
        let rows = keys.into_iter().map(|key| {
            [
                key.name,
                time::format_in_server_zone(&key.created_at),
                if key.deletion_protected && key.state.is_empty() {
                    "protected".to_owned()
                } else {
                    key.state
                },
                last_use_text(key.last_use.as_ref()),
            ]
        });
        output.print(&output.table(["Key", "Created", "State", "Last use"], rows))?;
    } else {
        output.print(&text_for_scripts(&keys))?;
    }

    report_unknown(&unknown)
}

async fn is_admin(client: &Client) -> bool {
    client.describe_self().await.is_ok_and(|user| user.admin)
}

/// Returns whether `key` has not been used for `hours`, or `None` if that is unknown.
fn is_unused(key: &KeyDescription, hours: u32) -> Option<bool> {
    let seconds = |time: &str| Some(Timestamp::parse_rfc3339(time)?.seconds);
    let recorded_since = key.uses_recorded_since.as_deref().and_then(seconds);
    let server_time = recorded_since
        .zip(key.uses_recorded_hours)
        .map(|(start, hours)| start + i64::from(hours) * 3600);

    // Use the earlier of the two clocks, so that neither alone can make a key look unused.
    let since = Timestamp::now()
        .seconds
        .min(server_time.unwrap_or(i64::MAX))
        - i64::from(hours) * 3600;

    // The time of a use is rounded down to its hour.
    if let Some(last) = &key.last_use
        && seconds(&last.at)? + 3600 > since
    {
        return Some(false);
    }

    (server_time.and(recorded_since)? <= since && seconds(&key.created_at) <= Some(since))
        .then_some(true)
}

fn report_unknown(keys: &[KeyDescription]) -> Result<(), Failure> {
    for key in keys.iter().take(NAMED_KEYS_MAX) {
        let name = quote(&key.name);
        print_note(&match &key.uses_recorded_since {
            Some(since) => format!("the uses of {name} are known only from {since}"),
            None => format!("the uses of {name} are unknown"),
        });
    }

    if keys.is_empty() {
        Ok(())
    } else {
        Err(Failure::Refused(format!(
            "keys that are left out, because their uses were not recorded for the whole period: \
             {}. They are new, restored, merged, imported or in an external keystore; see 'Find \
             unused keys' in use/keys.md",
            keys.len()
        )))
    }
}

/// Formats the two columns that scripts read.
fn text_for_scripts(keys: &[KeyDescription]) -> String {
    let width = keys
        .iter()
        .map(|key| key.name.len())
        .max()
        .unwrap_or(0)
        .max(3);

    let mut text = format!("{:<width$}  Last use\n", "Key");
    for key in keys {
        let last = last_use_text(key.last_use.as_ref());
        let state = match key.state.as_str() {
            "" => String::new(),
            state => format!("  {}", escape_for_display(state)),
        };
        text.push_str(&format!(
            "{:<width$}  {last}{state}\n",
            escape_for_display(&key.name)
        ));
    }
    text
}
