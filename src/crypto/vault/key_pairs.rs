//! Converts the private keys in the backup of a transit key.

use aws_lc_rs::rsa::{KeyPairComponents, PublicKeyComponents};
use aws_lc_rs::signature::{EcdsaKeyPair, Ed25519KeyPair, PqdsaKeyPair, RsaKeyPair};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

use crate::signing::{Algorithm, PrivateKey, SigningKeyType};

/// First byte of a curve point whose two coordinates follow in full (SEC 1).
const UNCOMPRESSED_POINT_TAG: u8 = 4;

/// The decimal digits of a large number. Vault writes it as a JSON number, which a float would
/// round. We write a string.
#[derive(Serialize, Zeroize, ZeroizeOnDrop)]
pub(super) struct Decimal(String);

impl<'de> Deserialize<'de> for Decimal {
    fn deserialize<D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        Ok(Self(
            <&RawValue>::deserialize(value)?
                .get()
                .trim_matches('"')
                .to_owned(),
        ))
    }
}

impl Decimal {
    /// Returns the number as `length` big-endian bytes, or `None` if it is invalid or too large.
    fn to_padded_bytes(&self, length: usize) -> Option<Zeroizing<Vec<u8>>> {
        let mut bytes = Zeroizing::new(vec![0_u8; length]);
        // A byte holds fewer than three decimal digits.
        if self.0.len() > 3 * length {
            return None;
        }

        // For each digit, multiply the number by 10 and add the digit.
        for digit in self.0.chars() {
            let mut carry = u8::try_from(digit.to_digit(10)?).ok()?;
            for byte in bytes.iter_mut().rev() {
                let [high, low] = (u16::from(*byte) * 10 + u16::from(carry)).to_be_bytes();
                *byte = low;
                carry = high;
            }
            if carry != 0 {
                return None;
            }
        }

        Some(bytes)
    }

    /// Returns the number like [`Self::to_padded_bytes`], but without leading zeros.
    fn to_bytes(&self, length_max: usize) -> Option<Zeroizing<Vec<u8>>> {
        let mut bytes = self.to_padded_bytes(length_max)?;
        let zeros = bytes.iter().position(|byte| *byte != 0)?;
        bytes.drain(..zeros);
        Some(bytes)
    }
}

/// An RSA private key as Go encodes it.
#[derive(Serialize, Deserialize, Zeroize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct RsaKey {
    n: Decimal,
    e: Decimal,
    d: Decimal,
    primes: [Decimal; 2],
    precomputed: Precomputed,
}

#[derive(Serialize, Deserialize, Zeroize)]
#[serde(rename_all = "PascalCase")]
struct Precomputed {
    dp: Decimal,
    dq: Decimal,
    qinv: Decimal,
}

/// Returns the private key of a version, or `None` if the fields for `key_type` are missing or
/// contradict each other. `seed` is the decoded field `key`, and the numbers are `ec_d`, `ec_x` and
/// `ec_y`.
pub(super) fn private_key(
    key_type: SigningKeyType,
    seed: &[u8],
    numbers: [&Option<Decimal>; 3],
    rsa: Option<&RsaKey>,
) -> Option<PrivateKey> {
    match Algorithm::of(key_type) {
        Algorithm::Ecdsa(curve) => {
            let [d, x, y] =
                numbers.map(|number| number.as_ref()?.to_padded_bytes(curve.number_bytes));
            let uncompressed_point = [&[UNCOMPRESSED_POINT_TAG], &x?[..], &y?[..]].concat();
            let [der_algorithm, _jws_algorithm] = curve.signing;
            let key = EcdsaKeyPair::from_private_key_and_public_key(
                der_algorithm,
                &d?,
                &uncompressed_point,
            );
            PrivateKey::parse(key_type, key.ok()?.to_pkcs8v1().ok()?.as_ref()).ok()
        }
        Algorithm::Ed25519 => {
            // Go stores an Ed25519 private key as its seed, followed by the public key.
            let (seed, public_key) = seed.split_at_checked(32)?;
            Ed25519KeyPair::from_seed_and_public_key(seed, public_key)
                .ok()
                .map(PrivateKey::Ed25519)
        }
        Algorithm::MlDsa(algorithm, _) => PqdsaKeyPair::from_seed(algorithm, seed)
            .ok()
            .map(PrivateKey::MlDsa),
        Algorithm::Rsa(size) => {
            let rsa = rsa?;
            let bytes = |number: &Decimal| number.to_bytes(size.len());
            let key = RsaKeyPair::from_components(&KeyPairComponents {
                public_key: PublicKeyComponents {
                    n: bytes(&rsa.n)?,
                    e: bytes(&rsa.e)?,
                },
                d: bytes(&rsa.d)?,
                p: bytes(&rsa.primes[0])?,
                q: bytes(&rsa.primes[1])?,
                dP: bytes(&rsa.precomputed.dp)?,
                dQ: bytes(&rsa.precomputed.dq)?,
                qInv: bytes(&rsa.precomputed.qinv)?,
            });

            key.ok()
                .filter(|key| key.public_modulus_len() == size.len())
                .map(PrivateKey::Rsa)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_keeps_all_digits_or_is_rejected() {
        let bytes = |json: &str| {
            serde_json::from_str::<Decimal>(json)
                .unwrap()
                .to_padded_bytes(16)
                .map(|bytes| bytes.to_vec())
        };
        assert_eq!(
            bytes(&(u128::MAX - 1).to_string()),
            Some((u128::MAX - 1).to_be_bytes().to_vec())
        );
        assert_eq!(bytes("\"258\""), Some(258_u128.to_be_bytes().to_vec()));
        for invalid in [
            // This is `u128::MAX + 1`, which needs 17 bytes.
            "340282366920938463463374607431768211456",
            "-1",
            "1e3",
            "null",
        ] {
            assert_eq!(bytes(invalid), None, "{invalid}");
        }
    }
}
