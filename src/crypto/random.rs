//! The operating system's random number generator, which is the only source of keys, nonces and
//! serial numbers.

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
