//! Checks an object store as a part of an overview.

use keswick_base::text::redaction::redact_urls;
use keswick_client::Client;
use keswick_diagnosis::{CheckedStore, Finding, Severity};

use crate::failure::Failure;

/// Checks a sample of the store `name`, and changes nothing. A store that can't be checked fails.
pub(crate) async fn check_store(name: &str, client: &Client) -> CheckedStore {
    let shown_name = redact_urls(name);
    let result = Box::pin(run(name, &shown_name, client)).await;
    result.unwrap_or_else(|error| {
        let message = format!("could not check anything: {error}");
        let action = "see 'Check a sample' in repair/stores.md";
        let finding = Finding {
            store: Some(shown_name.clone()),
            ..Finding::new(Severity::Warning, "store_not_checked", message, action)
        };
        CheckedStore {
            name: shown_name,
            ok: false,
            default_key: None,
            findings: vec![finding],
        }
    })
}

#[cfg(feature = "aws")]
async fn run(name: &str, shown_name: &str, client: &Client) -> Result<CheckedStore, Failure> {
    use keswick_store_check::{Options, StoreCheck};

    let options = Options::sample(crate::unchecked::print_notice);
    let check = StoreCheck::new(name, &keswick_config::env::process_variable, options)?;
    // Only a scan of all objects listens for a signal.
    let never_stop = || Ok::<_, Failure>(std::future::pending());
    Ok(check
        .run(client, never_stop)
        .await?
        .for_overview(shown_name))
}

#[cfg(not(feature = "aws"))]
fn run(_: &str, _: &str, _: &Client) -> std::future::Ready<Result<CheckedStore, Failure>> {
    let problem = "'--store' needs a program that was built with the feature 'aws'";
    std::future::ready(Err(Failure::Refused(problem.to_owned())))
}
