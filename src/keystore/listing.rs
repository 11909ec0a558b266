//! Selects one page from a keystore's complete list of names. Does no I/O.

use std::collections::BTreeSet;

use keswick_base::name::is_metadata_entry;

use crate::Page;

/// Returns the first `limit` names, in bytewise order, that start with `prefix` and are not less
/// than `start`. [`Page::next`] is the first name that did not fit.
///
/// Unlike in MinIO KES, `limit` is the only cap, and continuation works for every prefix.
pub fn page(
    names: impl IntoIterator<Item = String>,
    prefix: &str,
    start: Option<&str>,
    limit: usize,
) -> Page {
    // Keep only the smallest `limit + 1` names, to avoid storing and sorting all of them.
    let mut smallest = BTreeSet::new();
    for name in names {
        let is_after_page =
            smallest.len() > limit && smallest.last().is_some_and(|last| name > *last);
        if is_after_page || !belongs_to_listing(&name, prefix, start) {
            continue;
        }

        smallest.insert(name);
        if smallest.len() > limit.saturating_add(1) {
            smallest.pop_last();
        }
    }

    let next = if smallest.len() > limit {
        smallest.pop_last()
    } else {
        None
    };
    Page {
        names: smallest.into_iter().collect(),
        next,
        expired: Vec::new(),
    }
}

/// Returns whether `name` matches `prefix` and doesn't sort before `start`. Always false for the
/// keystore's internal metadata entries.
pub(crate) fn belongs_to_listing(name: &str, prefix: &str, start: Option<&str>) -> bool {
    name.starts_with(prefix) && start.is_none_or(|start| name >= start) && !is_metadata_entry(name)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn owned(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn names_of(count: usize) -> Vec<String> {
        (0..count).map(|n| format!("key-{n:05}")).collect()
    }

    #[test]
    fn names_are_sorted_bytewise_without_duplicates() {
        let page = page(owned(&["b", "_a", "a", "B", "a-1", "a"]), "", None, 100);
        assert_eq!(page.names, owned(&["B", "_a", "a", "a-1", "b"]));
        assert_eq!(page.next, None);
    }

    #[test]
    fn there_is_no_cap_of_1024_and_no_off_by_one() {
        for count in [1023, 1024, 1025, 3000] {
            for prefix in ["", "key-"] {
                let page = page(names_of(count), prefix, None, usize::MAX);
                assert_eq!((page.names.len(), page.next), (count, None));
            }
        }
        let page = page(owned(&["key-1", "key-2", "key-3", "zzz"]), "key-", None, 2);
        assert_eq!(page.names, owned(&["key-1", "key-2"]));
        assert_eq!(page.next.as_deref(), Some("key-3"));
    }

    #[test]
    fn metadata_entries_are_not_listed() {
        let marker = keswick_base::name::KeyName::MOVED.as_str();
        let page = page(owned(&["kes-1", marker]), "kes", None, 9);
        assert_eq!(page.names, owned(&["kes-1"]));
    }

    #[test]
    fn a_limit_of_zero_gives_an_empty_page() {
        let page = page(owned(&["b", "a"]), "", None, 0);
        assert_eq!((page.names, page.next), (vec![], Some("a".to_owned())));
    }

    #[test]
    fn a_prefix_without_names_gives_an_empty_page() {
        assert_eq!(page(owned(&["b", "a"]), "x", None, 9), Page::default());
    }

    proptest! {
        #[test]
        fn pages_together_are_the_whole_listing(
            names in proptest::collection::vec("[ab_-]{1,4}", 0..40),
            prefix in "[ab]{0,2}",
            limit in 1_usize..7,
        ) {
            let single_page = page(names.clone(), &prefix, None, usize::MAX);
            let mut all_names = Vec::new();
            let mut start = None;
            loop {
                let part = page(names.clone(), &prefix, start.as_deref(), limit);
                prop_assert!(part.names.len() <= limit);
                all_names.extend(part.names);
                match part.next {
                    Some(next) => start = Some(next),
                    None => break,
                }
            }
            prop_assert_eq!(all_names, single_page.names);
        }
    }
}
