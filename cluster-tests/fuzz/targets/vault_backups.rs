//! Backups of Vault's transit keys. An input is the JSON of a backup, without the base64 around it.

use keswick_base::text::base64;
use keswick_crypto::any_key::AnyVersion;
use keswick_crypto::vault::{AcceptedLosses, VaultBackup};
use serde_json::Value;

const ALL_LOSSES: AcceptedLosses = AcceptedLosses {
    convergence: true,
    rsa_decryption: true,
};

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let recorded = include_str!("../../data/transit-backups.json");
    let recorded: Vec<Value> = serde_json::from_str(recorded).expect("JSON");
    recorded
        .iter()
        .filter_map(|key| key["backup"].as_str())
        .map(|text| base64::decode(text.as_bytes()).expect("base64"))
        .chain(
            include_str!("../seeds/signing-backups.jsonl")
                .lines()
                .map(Vec::from),
        )
        .collect()
}

/// Imports each seed, and returns the first version of its key.
pub(super) fn first_versions() -> impl Iterator<Item = AnyVersion> {
    seeds()
        .into_iter()
        .filter_map(|json| first_version(&base64::encode(&json)))
}

fn first_version(text: &str) -> Option<AnyVersion> {
    VaultBackup::parse(text)
        .ok()?
        .to_key(ALL_LOSSES)
        .ok()?
        .first_version("amy")
}

pub(super) fn check(input: &[u8]) -> bool {
    let Ok(backup) = VaultBackup::parse(&base64::encode(input)) else {
        return false;
    };
    let rewritten = backup.to_text();
    let Ok(key) = backup.to_key(ALL_LOSSES) else {
        return false;
    };

    assert!(key.kept.contains(&key.first_usable));
    for number in key.kept.clone() {
        if let Ok(stored) = key.version(number).expect("a kept version").encode() {
            AnyVersion::decode(stored.expose()).expect("an imported version is readable");
        }
    }

    if let Ok(text) = rewritten {
        let [copy, original] = [first_version(text.expose()), key.first_version("amy")]
            .map(|version| version.expect("a first version").encode().ok())
            .map(|stored| stored.map(|stored| stored.expose().to_vec()));
        assert_eq!(copy, original);
    }
    true
}
