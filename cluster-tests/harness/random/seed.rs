//! Seeds and sizes of randomized tests. They are fixed, unless environment variables replace them, as in `.ci/search`.

const DEFAULT_SEED: u64 = 1;

/// Returns the seed in `KES_FAULT_SEED`, or a fixed seed if that variable is not set.
pub(crate) fn fault_seed() -> u64 {
    number_from_env("KES_FAULT_SEED").unwrap_or(DEFAULT_SEED)
}

/// Reads a number from the environment variable `name`. Returns `None` if the variable is not set.
pub(crate) fn number_from_env(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name}: not a number: {text}")),
    )
}
