//! Fetches a complete listing from a service that paginates.

use keswick_base::limits::REMOTE_PAGES_MAX;
use keswick_base::name::is_metadata_entry;
use keswick_base::tasks::task;
use tokio::task::JoinError;

use crate::StoreError;

/// Largest number of names that are sorted or parsed on the calling thread.
const INLINE_NAMES_MAX: usize = 1000;

/// Runs `work`, which processes about `count` names. A long listing goes to the blocking pool,
/// because keystore calls share their threads with Raft.
pub async fn process_names<T: Send + 'static>(
    count: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if count <= INLINE_NAMES_MAX {
        return work();
    }

    match task::spawn_blocking(work)
        .await
        .map_err(JoinError::try_into_panic)
    {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down.
        Err(Err(_cancelled)) => std::future::pending().await,
    }
}

/// Returns whether a listing that has fetched `names` may stop, because its caller needs only
/// `enough` names of keys.
pub fn has_enough_names(names: &[String], enough: usize) -> bool {
    let keys = names.iter().filter(|name| !is_metadata_entry(name));
    names.len() >= enough && keys.count() >= enough
}

/// Collects the names from all pages. Stops early once it has `enough` names of keys. `fetch` takes
/// a page token (`None` for the first page), and returns the names of that page and the next token
/// (`None` after the last page).
///
/// # Errors
///
/// Any error of `fetch`; the names fetched until then are never returned. [`StoreError::Failed`] if
/// the listing doesn't end.
pub async fn all_pages<M, F>(
    store: &'static str,
    enough: usize,
    mut fetch: impl FnMut(Option<M>) -> F,
) -> Result<Vec<String>, StoreError>
where
    M: Clone + PartialEq,
    F: Future<Output = Result<(Vec<String>, Option<M>), StoreError>>,
{
    let mut names = Vec::new();
    let mut token: Option<M> = None;
    for _ in 0..REMOTE_PAGES_MAX {
        let (page, next) = fetch(token.clone()).await?;
        names.extend(page);
        if next.is_none() || has_enough_names(&names, enough) {
            return Ok(names);
        }

        if next == token {
            break;
        }
        token = next;
    }

    Err(StoreError::Failed {
        store,
        source: "the listing does not end".into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pages_are_fetched_to_the_end() {
        let names = all_pages("test", usize::MAX, |token: Option<u32>| async move {
            let page = token.unwrap_or(0);
            Ok((vec![format!("key-{page}")], (page < 3).then_some(page + 1)))
        })
        .await
        .expect("a listing");
        assert_eq!(names, ["key-0", "key-1", "key-2", "key-3"]);
    }

    #[tokio::test]
    async fn a_sample_ends_early_but_not_at_a_page_without_keys() {
        let pages = [&[][..], &["kes-proof-1-"], &["key"], &["other"]];
        let names = all_pages("test", 1, |token: Option<usize>| async move {
            let page = token.unwrap_or(0);
            let names = pages[page].iter().map(|name: &&str| (*name).to_owned());
            Ok((names.collect(), Some(page + 1)))
        });
        assert_eq!(names.await.expect("a sample"), ["kes-proof-1-", "key"]);
    }

    #[tokio::test]
    async fn a_partial_listing_is_an_error() {
        let listing = all_pages("test", usize::MAX, |token: Option<u32>| async move {
            match token {
                None => Ok((vec!["key".to_owned()], Some(1))),
                Some(_) => Err(StoreError::Overloaded { store: "test" }),
            }
        });
        assert!(matches!(listing.await, Err(StoreError::Overloaded { .. })));
    }

    #[tokio::test]
    async fn a_listing_without_an_end_is_an_error() {
        let repeated_token = all_pages("test", usize::MAX, |_: Option<u32>| async {
            Ok((vec![], Some(1)))
        });
        assert!(matches!(
            repeated_token.await,
            Err(StoreError::Failed { .. })
        ));
        let mut count = 0;
        let changing_token = all_pages("test", usize::MAX, |_: Option<u32>| {
            count += 1;
            let next = count;
            async move { Ok((vec![], Some(next))) }
        });
        assert!(matches!(
            changing_token.await,
            Err(StoreError::Failed { .. })
        ));
    }
}
