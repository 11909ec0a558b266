//! PEM files, and the DER of private keys. An input is used as a file and as the content of a
//! block, so that mutations also reach the bytes behind the base64.

use keswick_base::text::base64;
use keswick_crypto::tls::authority::Authority;
use keswick_crypto::tls::pem;

/// Password of the encrypted seeds.
const PASSWORD: Option<&str> = Some("swordfish");

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let files = files_in("src/crypto/testdata/pem");
    let blocks = files.iter().flat_map(|file| pem::blocks(file));
    let keys = blocks
        .map(|block| block.der.to_vec())
        .filter(|der| check_key(der))
        .collect();
    [files, keys].concat()
}

/// Reads the files of a directory of the repository, in the order of their names.
fn files_in(directory: &str) -> Vec<Vec<u8>> {
    let mut paths = std::fs::read_dir(directory)
        .expect(directory)
        .map(|entry| entry.expect(directory).path())
        .collect::<Vec<_>>();
    paths.sort();

    paths
        .iter()
        .map(|path| std::fs::read(path).expect(directory))
        .collect()
}

pub(super) fn check(input: &[u8]) -> bool {
    let _ = pem::skipped_parts(input);
    let _ = pem::is_encrypted(input);
    let _ = pem::private_key(input, PASSWORD);
    let _ = Authority::from_pem(input);

    for certificate in pem::certificates(input).unwrap_or_default() {
        let text = pem::encode_certificate(&certificate);
        assert_eq!(pem::certificates(text.as_bytes()), Ok(vec![certificate]));
    }

    check_key(input) || !pem::blocks(input).is_empty()
}

/// Returns whether `der` is accepted as any kind of private key.
fn check_key(der: &[u8]) -> bool {
    let _ = pem::api_key_from_pkcs8(der);

    let content = base64::encode(der);
    let results = ["", "EC ", "RSA ", "ENCRYPTED "].map(|kind| {
        let label = format!("{kind}PRIVATE KEY");
        let file = format!("-----BEGIN {label}-----\n{content}\n-----END {label}-----\n");
        pem::private_key(file.as_bytes(), PASSWORD).is_ok()
    });
    results.contains(&true)
}
