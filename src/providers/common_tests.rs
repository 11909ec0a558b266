//! Tests that are the same for each keystore whose settings have an `endpoint` and a `ca`.

/// Defines the tests for `$store`, which its messages call `$name`. `$fake` is its service.
macro_rules! common_tests {
    ($name:literal, $store:ty, $fake:ty, text_only: $text_only:literal) => {
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn keeps_the_contract() {
            use keswick_keystore::testing::contract::{self, AcceptedNames, AcceptedValues};
            let values = AcceptedValues {
                large: contract::LARGE,
                text_only: $text_only,
            };
            let open = async |fake: &$fake| fake.open().await;
            contract::check_remote(values, AcceptedNames::All, <$fake>::start, open).await;
        }

        #[tokio::test]
        async fn a_stopped_server_is_unreachable() {
            let fake = <$fake>::start();
            let store = fake.open().await;
            drop(fake);
            fault_checks::check_unreachable(&store, concat!($name, ": ")).await;
        }

        #[tokio::test]
        async fn the_server_certificate_is_verified() {
            let fake = <$fake>::start();
            fault_checks::check_ca_verification(async |endpoint, ca| {
                let mut config = fake.config();
                (config.endpoint, config.ca) = (endpoint, ca);
                let error = <$store>::open(config).await.err().expect("an error");
                assert!(!error.is_transient(), "{error}");
                error.to_string()
            })
            .await;
        }
    };
}

pub(crate) use common_tests;
