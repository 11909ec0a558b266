//! The operating system's random number generator.
//!
//! Encryption keys, API keys, nonces and serial numbers come directly from it. AWS-LC generates key
//! pairs with a generator of its own, for which see [`with_fresh_seed`].

use std::panic::resume_unwind;
use std::thread;

use keswick_base::secret::{Key256, with_wiped_stack};

/// The operating system's random number generator failed.
#[derive(thiserror::Error, Clone, Copy, PartialEq, Eq, Debug)]
#[error("the random number generator of the operating system failed: {0}")]
pub struct RandomError(getrandom::Error);

/// Fills `bytes` with cryptographically secure random bytes.
///
/// # Errors
///
/// [`RandomError`] if the system's random number generator fails. The content of `bytes` is
/// undefined in that case.
pub fn fill(bytes: &mut [u8]) -> Result<(), RandomError> {
    getrandom::fill(bytes).map_err(RandomError)
}

/// Returns `N` cryptographically secure random bytes.
///
/// # Errors
///
/// [`RandomError`] if the system's random number generator fails.
pub fn array<const N: usize>() -> Result<[u8; N], RandomError> {
    let mut bytes = [0; N];
    fill(&mut bytes)?;
    Ok(bytes)
}

/// Returns a random key, of which no copy stays on the stack.
///
/// # Errors
///
/// [`RandomError`] if the system's random number generator fails.
pub fn key() -> Result<Key256, RandomError> {
    let mut key = Key256::zeroed();
    fill(key.expose_mut())?;
    Ok(key)
}

/// Runs `generate`, which lets AWS-LC generate a key pair, with a new seed from the operating
/// system. Returns `None` if `generate` fails, or if no thread can be started.
///
/// AWS-LC has a generator for each thread, which would repeat its keys after each restore of a
/// virtual machine's memory. `generate` therefore runs on a new thread, which gets a new generator.
pub(crate) fn with_fresh_seed<T: Send, E>(
    generate: impl FnOnce() -> Result<T, E> + Send,
) -> Option<T> {
    thread::scope(|scope| {
        let thread = thread::Builder::new()
            .spawn_scoped(scope, || with_wiped_stack(|| generate().ok()))
            .ok()?;
        thread.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_bytes_do_not_repeat() {
        let (first, second) = (array::<32>().unwrap(), array::<32>().unwrap());
        assert_ne!(first, second);
        assert_ne!(first, [0; 32]);
    }
}
