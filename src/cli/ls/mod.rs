//! `kes ls`: lists keys, policies or identities.

pub(crate) mod args;

use self::args::LsArgs;
use super::connect;
use super::failure::Failure;
use super::listing::{fetch, pattern, show};
use super::terminal::output::Output;

/// Runs `kes ls`. Its error messages have no context prefix and no `--help` hint.
pub(crate) async fn run(args: &LsArgs) -> Result<(), Failure> {
    if args.identity && args.policy {
        let message = "'-p / --policy' and '-i / --identity' must not be used at the same time";
        return Err(Failure::Refused(message.to_owned()));
    }

    let prefix = pattern("kes ls", &args.rest)?.unwrap_or_default();
    let client = connect::connect_with_api_key(&args.connection, args.api_key.as_deref())?.client;
    let (header, names) = if args.identity {
        ("Identity", fetch("", client.list_identities(prefix)).await?)
    } else if args.policy {
        ("Policy", fetch("", client.list_policies(prefix)).await?)
    } else {
        ("Key", fetch("", client.list_keys(prefix)).await?)
    };

    // MinIO KES prints an empty list as `null` in this command.
    if args.json && names.is_empty() {
        return Output::detect().print("null\n");
    }
    show(header, names, args.json, &Output::detect())
}
