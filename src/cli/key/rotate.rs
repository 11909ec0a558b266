//! `kes key rotate`: adds a version to a key, or sets the schedule on which the server does that.

use keswick_base::text::quoting::quote;
use keswick_client::Client;
use serde_json::json;

use super::args::KeyRotateArgs;
use super::signing::note_rotations;
use crate::args::positional::Arguments;
use crate::connect;
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::Output;
use crate::terminal::progress::each_with_progress;
use crate::terminal::time::format_hours;

pub(crate) async fn rotate(args: &KeyRotateArgs) -> Result<(), Failure> {
    let names = &args.keys.rest;
    Arguments::new("kes key rotate", names).required("key name")?;
    let client = connect::connect(&args.keys.connection)?.client;

    let mut rotated_names = Vec::new();
    let result = each_with_progress("Rotating", names, async |name| {
        rotate_one(&client, name, args).await?;
        rotated_names.push(name.clone());
        Ok(())
    })
    .await;

    // Explain what a new version means for signing keys. Skip that for `--every never`, which is
    // parsed as 0 hours and leads to no new version.
    if args.every != Some(0) {
        note_rotations(&client, &rotated_names).await;
    }
    result
}

/// Rotates the key `name` or changes its schedule, and prints the result.
async fn rotate_one(client: &Client, name: &str, args: &KeyRotateArgs) -> Result<(), Failure> {
    let output = Output::detect();
    let quoted = quote(name);
    let context = format!("failed to rotate key {quoted}: ");

    let Some(hours) = args.every else {
        let version = client.rotate_key(name).await.or_failure(&context)?;
        return if args.keys.json {
            output.print_json(
                &json!({ "name": name, "version": version }),
                /* may_indent */ false,
            )
        } else {
            output.print(&format!("Key {quoted} has version {version} now\n"))
        };
    };

    client
        .schedule_rotation(name, hours)
        .await
        .or_failure(&context)?;
    if args.keys.json {
        output.print_json(
            &json!({ "name": name, "every_hours": hours }),
            /* may_indent */ false,
        )
    } else if hours == 0 {
        output.print(&format!("Key {quoted} is not rotated by itself any more\n"))
    } else {
        let every = format_hours(u64::from(hours));
        output.print(&format!(
            "Key {quoted} is rotated every {every}, for the first time in {every}\n"
        ))
    }
}
