//! Writes a snapshot file with many keys and versions. Benchmarks restore it to measure their cost.

use std::fs::{self, File};
use std::io::BufWriter;
use std::path::PathBuf;

use clap::Parser;
use keswick_base::clock::Timestamp;
use keswick_cluster::{RecordSealer, write_snapshot};
use keswick_crypto::at_rest::{Keyring, RootKey};
use keswick_crypto::cipher::Cipher;
use keswick_crypto::key_version::KeyVersion;
use keswick_state_machine::level::supported;
use keswick_state_machine::{
    Command, KeyKind, KeyRecord, Op, Outcome, Proposal, Sealed, SealedVersion, State,
    VersionRecord, VersionStage, version_id,
};

use crate::Failure;

/// Writes a snapshot of many keys, to be restored.
#[derive(Parser)]
pub(crate) struct Args {
    /// The snapshot.
    path: PathBuf,
    /// The file with the root key that it is encrypted with.
    #[arg(long)]
    root_key: PathBuf,
    /// How many keys it has: `key-0`, `key-1` and so on.
    #[arg(long, default_value_t = 100_000)]
    keys: u32,
    /// How many versions each has.
    #[arg(long, default_value_t = 12)]
    versions: u32,
}

fn value() -> Result<Vec<u8>, Failure> {
    let version = KeyVersion::generate(Cipher::Aes256, Timestamp::now(), "bench")?;
    Ok(version.encode()?.expose().to_vec())
}

fn apply(state: &mut State, request_id: u128, op: Op) -> Result<(), Failure> {
    let proposals = vec![Proposal { request_id, op }];
    match state.apply(&Command { proposals }).0.as_slice() {
        [Outcome::Rejected(rejection)] => Err(rejection.to_string().into()),
        _ => Ok(()),
    }
}

pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let keyring = || -> Result<Keyring, Failure> {
        let key = RootKey::parse(&fs::read_to_string(&args.root_key)?)?;
        Ok(Keyring::new(vec![key])?)
    };
    let seals = RecordSealer::new(keyring()?);

    let mut state = State::default();
    apply(&mut state, 1, seals.bootstrap_op(false)?)?;
    let level = supported();
    apply(&mut state, 2, Op::RaiseLevel { level })?;

    for number in 0..args.keys {
        let name = format!("key-{number}");
        let key = u128::from(number) << 32 | 1 << 31;
        let sealed = seals.seal(&state, "key", &name, &value()?)?;
        let record = KeyRecord {
            request_id: key,
            versions: vec![SealedVersion {
                version: 1,
                sealed: Sealed::from(sealed),
            }],
            created_at: Timestamp::now(),
            kind: KeyKind::Encryption,
        };
        let create = Op::CreateKey {
            name: name.clone(),
            record,
        };
        apply(&mut state, key, create)?;

        for number in 2..=args.versions {
            let id = version_id(&name, number);
            let sealed = seals.seal(&state, "key version", &id, &value()?)?;
            let record = VersionRecord {
                request_id: 0,
                stage: VersionStage::Used,
                sealed: Sealed::from(sealed),
                created_at: Timestamp::now(),
            };
            let add = Op::AddVersion {
                name: name.clone(),
                key,
                number,
                record,
            };
            apply(&mut state, key + u128::from(number), add)?;
        }
    }

    write_snapshot(
        &state,
        keyring()?,
        BufWriter::new(File::create(&args.path)?),
    )?;
    Ok(())
}
