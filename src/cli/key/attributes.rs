//! `kes key edit`, and the lines of `kes key info` that show the attributes of a key.

use keswick_base::text::printable::escape_for_display;
use keswick_base::text::quoting::quote;
use keswick_wire::key::{KeyDescription, KeyEditRequest};
use serde_json::json;

use super::args::KeyEditArgs;
use crate::args::positional::Arguments;
use crate::connect;
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::report_change;
use crate::terminal::progress::each_with_progress;

/// Runs `kes key edit`.
pub(crate) async fn edit(args: &KeyEditArgs) -> Result<(), Failure> {
    Arguments::new("kes key edit", &args.keys.rest).required("key name")?;

    let edit = KeyEditRequest {
        description: args.description.clone(),
        tags: args.tag.iter().cloned().collect(),
        remove_tags: args.remove_tag.clone(),
        deletion_allowed: args.deletion_allowed,
    };
    if edit == KeyEditRequest::default() {
        return Err(Failure::usage("kes key edit", "no change specified"));
    }

    let client = connect::connect(&args.keys.connection)?.client;
    each_with_progress("Editing", &args.keys.rest, async |name| {
        let context = format!("failed to edit key {}: ", quote(name));
        client.edit_key(name, &edit).await.or_failure(&context)?;

        let line = format!("Changed key {}", quote(name));
        report_change(args.keys.json, &line, &json!({ "name": name }))
    })
    .await
}

/// Formats the attributes of a key, each on a line that begins with a line break.
pub(crate) fn attributes_text(key: &KeyDescription) -> String {
    let description =
        (!key.description.is_empty()).then(|| ("Description", key.description.clone()));
    let protection = key
        .deletion_protected
        .then(|| ("Deletion", "not allowed".to_owned()));
    let aliases = key
        .aliases
        .iter()
        .map(|alias| ("Alias", format!("alias/{alias}")));
    let tags = key
        .tags
        .iter()
        .map(|(name, value)| ("Tag", format!("{name}={value}")));

    let origin = key.imported.iter().flat_map(|origin| {
        let context = if origin.derived {
            "required"
        } else {
            "ignored"
        };
        [
            (
                "Imported",
                format!(
                    "from Vault up to version {} ({})",
                    origin.last_version, origin.kind
                ),
            ),
            ("Context", format!("{context} in the transit API")),
        ]
    });

    description
        .into_iter()
        .chain(origin)
        .chain(protection)
        .chain(aliases)
        .chain(tags)
        .map(|(label, value)| format!("\n{label:<11} {}", escape_for_display(&value)))
        .collect()
}
