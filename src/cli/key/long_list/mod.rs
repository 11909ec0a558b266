//! `kes key ls --long` and `--unused`, which describe each key.

mod printer;
mod unused;

use keswick_base::text::quoting::quote;
use keswick_client::concurrent_reads::keys::describe_each;
use keswick_client::rights::Rights;
use keswick_client::{Client, ClientError};
use keswick_wire::error::{KEY_NOT_FOUND, NOT_ALLOWED};
use keswick_wire::key::KeyDescription;
use keswick_wire::routes;

use self::printer::Printer;
use self::unused::UnusedFilter;
use super::args::KeyListArgs;
use crate::failure::{Failure, OrFailure as _};
use crate::terminal::output::print_note;

/// Describes and prints the keys `names`.
pub(super) async fn run(
    client: &Client,
    mut names: Vec<String>,
    args: &KeyListArgs,
) -> Result<(), Failure> {
    names.sort_unstable();
    let mut printer = Printer::new(&names, args);
    let mut filter = args.unused.map(UnusedFilter::new);

    let receive = async |name, key: Result<KeyDescription, ClientError>| match key {
        Ok(key) if filter.as_mut().is_none_or(|filter| filter.accepts(&key)) => printer.add(key),
        Ok(_) => Ok(()),
        // The key was removed after it was listed, or the keystore also lists deleted keys.
        Err(error) if error.is_api(404, KEY_NOT_FOUND) => {
            print_note(&format!("the deleted key {} is left out", quote(name)));
            Ok(())
        }
        // The user's rights allow the request, so the server reserves this key for itself.
        Err(error) if error.is_api(403, NOT_ALLOWED) && may_describe(client, name).await => {
            print_note(&format!("the server's own key {} is left out", quote(name)));
            Ok(())
        }
        Err(error) => Err(error).or_failure(&format!("failed to describe key {}: ", quote(name))),
    };
    describe_each(client, &names, args.rate, receive).await?;

    printer.finish()?;
    filter.map_or(Ok(()), UnusedFilter::report_unknown)
}

async fn may_describe(client: &Client, name: &str) -> bool {
    Rights::of(client)
        .await
        .is_ok_and(|rights| rights.require(routes::KEY_DESCRIBE, name).is_ok())
}
