//! Shamir's threshold secret sharing, as described in draft-mcgrew-tss-03.
//!
//! Each byte of the secret is the value at 0 of a polynomial over GF(256). Recovering the secret
//! takes as many shares as a polynomial has coefficients. Fewer shares reveal nothing about it.
//!
//! The code runs in constant time: it has no table lookups or branches that depend on secrets.

use keswick_base::secret::Key256;

use crate::random::{self, RandomError};

/// One share: the values of all polynomials at one x-coordinate.
#[derive(Clone)]
pub(crate) struct Point {
    /// The x-coordinate. Never 0, because the value at 0 is the secret.
    pub(crate) x: u8,
    /// One value for each byte of the secret.
    pub(crate) values: Key256,
}

/// Splits `secret` into `count` points, any `threshold` of which recover it.
///
/// # Errors
///
/// [`RandomError`] if the system's random number generator fails.
pub(crate) fn split(secret: &Key256, threshold: u8, count: u8) -> Result<Vec<Point>, RandomError> {
    let mut coefficients = vec![secret.clone()];
    for _ in 1..threshold {
        coefficients.push(random::key()?);
    }

    let points = (1..=count).map(|x| {
        let mut values = Key256::zeroed();
        // Evaluate the polynomials with Horner's method. Addition in GF(256) is XOR.
        for coefficient in coefficients.iter().rev() {
            for (value, coefficient) in values.expose_mut().iter_mut().zip(coefficient.iter()) {
                *value = product(*value, x) ^ coefficient;
            }
        }
        Point { x, values }
    });
    Ok(points.collect())
}

/// Recovers the secret by interpolating `points` at 0. The x-coordinates must be distinct.
pub(crate) fn combine(points: &[Point]) -> Key256 {
    let mut secret = Key256::zeroed();
    for point in points {
        let weight = lagrange_coefficient(point.x, points.iter().map(|other| other.x));
        for (byte, value) in secret.expose_mut().iter_mut().zip(point.values.iter()) {
            *byte ^= product(weight, *value);
        }
    }
    secret
}

/// Evaluates at 0 the Lagrange basis polynomial of the point with the coordinate `x`. `coordinates`
/// yields the x-coordinates of all points.
fn lagrange_coefficient(x: u8, coordinates: impl Iterator<Item = u8>) -> u8 {
    coordinates
        .filter(|other| *other != x)
        .fold(1, |weight, other| {
            product(weight, product(other, inverse(other ^ x)))
        })
}

/// Multiplies in GF(256) modulo x⁸ + x⁴ + x³ + x + 1, by shifting and adding.
fn product(mut a: u8, mut b: u8) -> u8 {
    // x⁴ + x³ + x + 1, which replaces an overflowing x⁸.
    const REDUCTION: u8 = 0x1b;
    // Turns the bit 1 into 0xff and the bit 0 into 0, to select a value without a branch.
    let mask = |bit: u8| 0_u8.wrapping_sub(bit);

    let mut product = 0;
    for _ in 0..8 {
        // Add `a` if the lowest bit of `b` is set, and then multiply `a` by x.
        product ^= a & mask(b & 1);
        a = (a << 1) ^ (REDUCTION & mask(a >> 7));
        b >>= 1;
    }
    product
}

/// Computes the multiplicative inverse in GF(256) as a²⁵⁴.
fn inverse(a: u8) -> u8 {
    let mut inverse = 1;
    for _ in 0..254 {
        inverse = product(inverse, a);
    }
    inverse
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Just, Strategy as _};

    use super::*;

    #[test]
    fn combining_matches_the_test_vector_of_the_draft() {
        // draft-mcgrew-tss-03, section 9.
        let shares = [(1, *b"\xb9\xfa\x07\xe1\x85"), (2, *b"\xf5\x40\x9b\x45\x11")];
        let points = shares.map(|(x, share)| {
            let mut values = [0; 32];
            values[..5].copy_from_slice(&share);
            Point {
                x,
                values: Key256::new(values),
            }
        });
        assert_eq!(&combine(&points)[..5], b"test\0");
    }

    #[test]
    fn every_element_has_its_inverse() {
        // FIPS 197, 4.2.
        assert_eq!(product(0x57, 0x83), 0xc1);
        for a in 1..=255 {
            assert_eq!(product(a, inverse(a)), 1, "{a}");
        }
    }

    proptest::proptest! {
        #[test]
        fn enough_shares_give_the_secret_and_fewer_do_not(
            secret in proptest::array::uniform32(0_u8..),
            (threshold, count) in (2_u8..9)
                .prop_flat_map(|threshold| (Just(threshold), threshold..12)),
            order in Just((0..11_usize).collect::<Vec<_>>()).prop_shuffle(),
        ) {
            let secret = Key256::new(secret);
            let points = split(&secret, threshold, count).expect("random bytes");
            let mut chosen = order.iter().filter_map(|index| points.get(*index)).cloned();
            let enough: Vec<_> = chosen.by_ref().take(threshold.into()).collect();
            proptest::prop_assert!(combine(&enough) == secret);
            proptest::prop_assert!(combine(&enough[1..]) != secret);
            proptest::prop_assert!(combine(&points) == secret);
        }
    }
}
