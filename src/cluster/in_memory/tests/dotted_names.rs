//! Tests of keys with dots in their names.

use super::*;

/// The longer names look like the IDs of a version of the first key, and would sort between its
/// records.
const NAMES: [&str; 3] = ["a", "a.00000002", "a.8"];

#[test]
fn each_removed_key_is_listed_once_for_every_prefix() {
    let store = InMemoryKeyStore::new(RULES).expect("random bytes");
    let names = ["a", "a-1", "a.8", "a.8.1", "a.9", "b", "b.1"];
    // Leave three removed keys under each name.
    for key_name in names.repeat(3) {
        expect_ready(store.create(name(key_name), value())).expect("created");
        expect_ready(store.delete(name(key_name))).expect("deleted");
    }

    for prefix in ["", "a", "a.", "a.8", "b", "c.d"] {
        // Read one name per page. The bound ends a listing that repeats itself.
        let mut listed_names = Vec::new();
        let mut start = None::<String>;
        for _ in 0..20 {
            let (keys, next) =
                expect_ready(store.list_deleted(prefix, start.as_deref(), 1)).expect("listed");
            listed_names.extend(keys.into_iter().map(|key| key.name));
            if next.is_none() {
                break;
            }
            start = next;
        }
        listed_names.sort();

        let expected = names
            .iter()
            .filter(|key_name| key_name.starts_with(prefix))
            .flat_map(|key_name| [*key_name; 3]);
        assert_eq!(listed_names, expected.collect::<Vec<_>>(), "{prefix}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases / 8))]

    #[test]
    fn random_key_operations_keep_similar_names_apart(
        steps in prop::collection::vec(model::step_with(&NAMES), 1..60),
    ) {
        let mut harness = run_steps(&[]);
        harness.names = &NAMES;
        steps.iter().for_each(|step| harness.run(step));
    }
}
