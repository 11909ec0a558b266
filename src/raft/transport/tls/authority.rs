//! The cluster's certificate authority (CA), which every node derives locally from a root key or
//! join secret.
//!
//! There is no CA key to distribute, store or lose. A node belongs to the cluster if it holds the
//! secret. The CA certificate is identical on every node, because Ed25519 signatures are
//! deterministic and all its fields are fixed.

use std::time::{Duration, SystemTime};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use hkdf::Hkdf;
use keswick_base::secret::Key256;
use keswick_crypto::api_key::ApiKey;
use keswick_crypto::random;
use keswick_storage::NodeId;
use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyUsagePurpose, PKCS_ED25519, PublicKeyData, SanType,
    SerialNumber, SignatureAlgorithm, SigningKey,
};
use rustls::crypto::aws_lc_rs::sign::any_eddsa_type;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, TrustAnchor, UnixTime};
use rustls::sign::CertifiedKey;
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use super::TlsError;
use super::node_uri::NodeUri;
use super::root_key_proofs::{ProofKeys, RootKeyProofs};

/// Binds the derived key to its purpose and algorithm.
const KEY_LABEL: &[u8] = b"kes cluster authority v1: ed25519 seed";

/// How far a node's certificate is backdated.
///
/// A peer whose clock is behind must not see the certificate as not yet valid. Two clocks that each
/// jump by an hour can differ by two hours, and a hardware clock in local time instead of UTC is
/// off by up to 14 hours. Backdating is harmless, because the key didn't exist before.
pub(super) const VALID_BEFORE: Duration = Duration::from_secs(24 * 3600);

/// How long a node's certificate is valid after it was issued. This limits how long a private key
/// stolen from a node's memory can be used.
///
/// The certificate is renewed after [`super::RENEWAL_AGE`], one day, so six days always remain for
/// clock errors and failed renewals.
pub(super) const VALID_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);

/// The object identifier of the extension BasicConstraints.
const BASIC_CONSTRAINTS: [u64; 4] = [2, 5, 29, 19];

/// An empty SEQUENCE, the BasicConstraints value of a certificate that is not a CA.
const EMPTY_SEQUENCE: [u8; 2] = [0x30, 0x00];

/// ID of a certificate authority: the SHA-256 digest of its SubjectPublicKeyInfo. Not secret.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct AuthorityId([u8; 32]);

impl AuthorityId {
    /// Returns the SHA-256 digest.
    #[cfg(test)]
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Returns the first eight bytes in hexadecimal.
    pub(super) fn short(self) -> String {
        hex::encode(&self.0[..8])
    }
}

/// A certificate authority with its private key, which is wiped on drop.
pub struct Authority {
    id: AuthorityId,
    signer: Signer,
    certificate: CertificateDer<'static>,
    anchor: TrustAnchor<'static>,
}

impl Authority {
    /// Derives the CA from `seed`. The seed is a dedicated secret, itself derived from a root key
    /// or join secret.
    ///
    /// # Errors
    ///
    /// [`TlsError`] if the key or the certificate can't be created.
    pub fn derive(seed: &Key256) -> Result<Self, TlsError> {
        let signer = Signer::derive(seed)?;
        let id = AuthorityId(Sha256::digest(signer.subject_public_key_info()).into());

        let certificate = authority_params(id)
            .self_signed(&signer)
            .map_err(TlsError::Certificate)?
            .der()
            .clone();
        let anchor = webpki::anchor_from_trusted_cert(&certificate)
            .map_err(TlsError::Anchor)?
            .to_owned();

        Ok(Self {
            id,
            signer,
            certificate,
            anchor,
        })
    }

    /// Returns the ID of this CA.
    pub fn id(&self) -> AuthorityId {
        self.id
    }

    /// Returns the CA certificate. It is the same on every node, so it is not sent to peers.
    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// Returns the trust anchor for verifying certificates issued by this CA.
    pub(super) fn anchor(&self) -> &TrustAnchor<'static> {
        &self.anchor
    }

    /// Generates a key pair, and issues a certificate for `node`. The validity period is relative
    /// to `now`. Also returns the certificate's proofs that the node has the root keys.
    pub(super) fn issue(
        &self,
        node: NodeId,
        proof_keys: &ProofKeys,
        now: UnixTime,
    ) -> Result<(CertifiedKey, RootKeyProofs), TlsError> {
        // An `ApiKey` is an Ed25519 key pair. It serves here as the key of the certificate.
        let key = ApiKey::generate()?;
        let proofs = proof_keys.prove(key.public_key());

        let mut params = node_params(node, now)?;
        params.custom_extensions.push(proofs.to_extension());
        let certificate = self.sign(&params, key.public_key())?;

        let pkcs8 = key.to_pkcs8_der();
        let signing_key = any_eddsa_type(&PrivatePkcs8KeyDer::from(pkcs8.expose()))?;
        Ok((CertifiedKey::new(vec![certificate], signing_key), proofs))
    }

    /// Signs a certificate for an Ed25519 public key, using the given parameters.
    pub(super) fn sign(
        &self,
        params: &CertificateParams,
        public_key: [u8; 32],
    ) -> Result<CertificateDer<'static>, TlsError> {
        let authority = authority_params(self.id);
        let issuer = Issuer::from_params(&authority, &self.signer);
        let certificate = params
            .signed_by(&Ed25519Key(public_key), &issuer)
            .map_err(TlsError::Certificate)?;
        Ok(certificate.der().clone())
    }
}

/// Returns the parameters for a CA certificate. It must stay valid for as long as the cluster's
/// secret is used, so it keeps rcgen's default expiry in the year 4096.
pub(super) fn authority_params(id: AuthorityId) -> CertificateParams {
    let mut params = CertificateParams::default();
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, format!("kes cluster {}", id.short()));
    params.distinguished_name = subject;
    params.serial_number = Some(SerialNumber::from_slice(&[1]));
    // A path length of 0 forbids intermediate CAs.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

/// Returns the parameters for a node certificate.
pub(super) fn node_params(node: NodeId, now: UnixTime) -> Result<CertificateParams, TlsError> {
    let since_epoch = Duration::from_secs(now.as_secs());
    let uri = NodeUri::of(node).to_string();
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, uri.as_str());

    let mut params = CertificateParams::default();
    params.distinguished_name = subject;
    params.serial_number = Some(SerialNumber::from(random::array::<16>()?.to_vec()));
    params.not_before = (SystemTime::UNIX_EPOCH + since_epoch.saturating_sub(VALID_BEFORE)).into();
    params.not_after = (SystemTime::UNIX_EPOCH + since_epoch.saturating_add(VALID_AFTER)).into();

    let uri = Ia5String::try_from(uri).map_err(TlsError::Certificate)?;
    params.subject_alt_names = vec![SanType::URI(uri)];
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];

    // Mark the certificate as not being a CA. The extension is built by hand, because rcgen's
    // `IsCa::ExplicitNoCa` would also add a subject key identifier.
    let mut no_ca = CustomExtension::from_oid_content(&BASIC_CONSTRAINTS, EMPTY_SEQUENCE.to_vec());
    no_ca.set_criticality(true);
    params.custom_extensions = vec![no_ca];
    Ok(params)
}

/// Signing key for rcgen. rcgen's own key pair type keeps a copy of the private key that is not
/// wiped.
struct Signer {
    key_pair: Ed25519KeyPair,
    public_key: Ed25519Key,
}

impl Signer {
    fn derive(seed: &Key256) -> Result<Self, TlsError> {
        let mut derived = Zeroizing::new([0; 32]);
        Hkdf::<Sha256>::new(None, seed.as_slice())
            .expand(KEY_LABEL, derived.as_mut_slice())
            .map_err(|_| TlsError::Derivation)?;

        // "Unchecked" only means that there is no known public key to compare the result with.
        let key_pair = Ed25519KeyPair::from_seed_unchecked(derived.as_slice())
            .map_err(|_| TlsError::Derivation)?;
        let mut public_key = [0; 32];
        public_key.copy_from_slice(key_pair.public_key().as_ref());

        Ok(Self {
            key_pair,
            public_key: Ed25519Key(public_key),
        })
    }
}

impl PublicKeyData for Signer {
    fn der_bytes(&self) -> &[u8] {
        self.public_key.der_bytes()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.public_key.algorithm()
    }
}

impl SigningKey for Signer {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        Ok(self.key_pair.sign(message).as_ref().to_vec())
    }
}

/// An Ed25519 public key.
struct Ed25519Key([u8; 32]);

impl PublicKeyData for Ed25519Key {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ED25519
    }
}
