//! Tests of PEM files: OpenSSL's output, encryption, hostile input.

use keswick_base::secret::Key256;
use proptest::prelude::*;

use super::*;

const RSA_PKCS1: &str = include_str!("../../testdata/pem/rsa-pkcs1.pem");
const RSA_PKCS8: &str = include_str!("../../testdata/pem/rsa-pkcs8.pem");
const EC_SEC1: &str = include_str!("../../testdata/pem/ec-sec1.pem");
const EC_SEC1_AES256: &str = include_str!("../../testdata/pem/ec-sec1-aes256.pem");
const ED25519: &str = include_str!("../../testdata/pem/ed25519-pkcs8.pem");
const CA_WITH_TEXT: &str = include_str!("../../testdata/pem/ca-with-text.pem");
const EMAIL_SAN: &str = include_str!("../../testdata/pem/email-san.pem");

fn key(pem: &str, password: Option<&str>) -> Result<PrivateKeyDer<'static>, PemError> {
    private_key(pem.as_bytes(), password)
}

fn count(pem: &str) -> Result<usize, PemError> {
    certificates(pem.as_bytes()).map(|certificates| certificates.len())
}

#[test]
fn certificate_files_hold_certificates() {
    assert_eq!(count(EMAIL_SAN), Ok(1));
    assert_eq!(count(CA_WITH_TEXT), Ok(1));
    assert_eq!(
        count(&format!("\n\n{EMAIL_SAN}\n{CA_WITH_TEXT}\n \n")),
        Ok(2)
    );
    assert_eq!(count(&EMAIL_SAN.replace('\n', "\r\n")), Ok(1));
    let utf16: Vec<u8> = "\u{feff}"
        .encode_utf16()
        .chain(EMAIL_SAN.encode_utf16())
        .flat_map(u16::to_le_bytes)
        .collect();
    assert_eq!(certificates(&utf16), certificates(EMAIL_SAN.as_bytes()));
    let chain = certificates(format!("{EMAIL_SAN}{CA_WITH_TEXT}").as_bytes()).unwrap();
    let first = certificates(EMAIL_SAN.as_bytes()).unwrap();
    assert_eq!(chain[0], first[0]);
    assert_eq!(certificates(&first[0]).as_ref(), Ok(&first));
}

#[test]
fn other_content_of_a_certificate_file_is_ignored() {
    for pem in [
        format!("{EMAIL_SAN}text"),
        format!("{EMAIL_SAN}{ED25519}"),
        format!("{ED25519}{EMAIL_SAN}"),
    ] {
        assert_eq!(count(&pem), Ok(1), "{pem}");
        let is_key = pem.contains("PRIVATE");
        assert_eq!(key(&pem, None).is_ok(), is_key, "{pem}");
    }
    let half = &CA_WITH_TEXT[..CA_WITH_TEXT.len() - 100];
    let no_certificate = |label: &str| PemError::NoCertificate(vec![label.to_owned()]);
    for (pem, error) in [
        (String::new(), PemError::NoPem),
        (" \n".to_owned(), PemError::NoPem),
        ("text".to_owned(), PemError::NoPem),
        (EMAIL_SAN.replace("END", "FIN"), PemError::NoPem),
        // A partially written file must be rejected, so that it doesn't replace a complete one.
        (format!("{EMAIL_SAN}{half}"), PemError::NoPem),
        (ED25519.to_owned(), no_certificate("PRIVATE KEY")),
    ] {
        assert_eq!(count(&pem), Err(error), "{pem}");
    }
}

#[test]
fn the_kind_of_a_private_key_follows_from_its_content() {
    assert!(matches!(key(RSA_PKCS1, None), Ok(PrivateKeyDer::Pkcs1(_))));
    assert!(matches!(key(RSA_PKCS8, None), Ok(PrivateKeyDer::Pkcs8(_))));
    assert!(matches!(key(EC_SEC1, None), Ok(PrivateKeyDer::Sec1(_))));
    assert!(matches!(key(ED25519, None), Ok(PrivateKeyDer::Pkcs8(_))));
    let mislabeled = RSA_PKCS1.replace("RSA PRIVATE", "PRIVATE");
    assert!(matches!(
        key(&mislabeled, None),
        Ok(PrivateKeyDer::Pkcs1(_))
    ));
    let mislabeled = EC_SEC1.replace("EC PRIVATE", "MY OWN PRIVATE");
    assert!(matches!(key(&mislabeled, None), Ok(PrivateKeyDer::Sec1(_))));
}

#[test]
fn the_first_private_key_is_used() {
    let first = key(&format!("{CA_WITH_TEXT}\n{EC_SEC1}{RSA_PKCS1}"), None);
    assert_eq!(first, key(EC_SEC1, None));
    let with_parameters = include_str!("../../testdata/pem/ec-with-parameters.pem");
    assert!(matches!(
        key(with_parameters, None),
        Ok(PrivateKeyDer::Sec1(_))
    ));
}

#[test]
fn key_files_without_a_usable_key_are_refused() {
    let scrypt = include_str!("../../testdata/pem/encrypted-pkcs8-scrypt.pem");
    let garbage = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n";
    for (pem, error) in [
        ("", PemError::NoPrivateKey),
        ("text", PemError::NoPrivateKey),
        (EMAIL_SAN, PemError::NoPrivateKey),
        (scrypt, PemError::EncryptedPkcs8),
        (garbage, PemError::UnknownPrivateKey),
    ] {
        assert_eq!(key(pem, Some("swordfish")), Err(error), "{pem}");
    }
}

#[test]
fn keys_encrypted_by_openssl_are_read() {
    let expected = key(EC_SEC1, None).unwrap();
    for pem in [
        include_str!("../../testdata/pem/ec-sec1-des.pem"),
        include_str!("../../testdata/pem/ec-sec1-des3.pem"),
        include_str!("../../testdata/pem/ec-sec1-aes128.pem"),
        include_str!("../../testdata/pem/ec-sec1-aes192.pem"),
        EC_SEC1_AES256,
    ] {
        assert!(is_encrypted(pem.as_bytes()));
        assert_eq!(key(pem, Some("swordfish")).as_ref(), Ok(&expected));
        assert_eq!(key(pem, None), Err(PemError::PasswordRequired));
        assert_eq!(key(pem, Some("")), Err(PemError::PasswordRequired));
        // Try enough wrong passwords that some of them yield valid padding, as one in 256 does.
        for wrong in 0..600 {
            let error = key(pem, Some(&format!("wrong {wrong}")));
            assert_eq!(error, Err(PemError::IncorrectPassword));
        }
    }
    assert!(!is_encrypted(EC_SEC1.as_bytes()));
    assert!(!is_encrypted(b"text"));
    assert_eq!(key(EC_SEC1, Some("ignored")).as_ref(), Ok(&expected));
}

#[test]
fn encrypted_keys_in_pkcs8_are_read() {
    let files = [
        include_str!("../../testdata/pem/encrypted-pkcs8.pem"),
        include_str!("../../testdata/pem/encrypted-pkcs8-aes128.pem"),
        include_str!("../../testdata/pem/encrypted-pkcs8-aes192.pem"),
        include_str!("../../testdata/pem/encrypted-pkcs8-des3.pem"),
    ];
    let expected = key(files[0], Some("swordfish")).unwrap();
    assert!(api_key_from_pkcs8(expected.secret_der()).is_some());
    for pem in files {
        assert!(is_encrypted(pem.as_bytes()));
        assert_eq!(key(pem, Some("swordfish")).as_ref(), Ok(&expected));
        assert_eq!(key(pem, None), Err(PemError::PasswordRequired));
        for wrong in 0..20 {
            let error = key(pem, Some(&format!("wrong {wrong}")));
            assert_eq!(error, Err(PemError::IncorrectPassword));
        }
    }
}

#[test]
fn malformed_encryption_is_refused() {
    // The header is `DEK-Info: AES-256-CBC,IV`, with the IV in hex.
    let (_, after_cipher) = EC_SEC1_AES256.split_once("CBC,").unwrap();
    let (iv, _) = after_cipher.split_once('\n').unwrap();

    for (from, to, error) in [
        ("AES-256-CBC,", "AES-256-CBC", PemError::MalformedDekInfo),
        (iv, &iv[2..], PemError::MalformedDekInfo),
        (iv, "", PemError::MalformedDekInfo),
        (iv, &"x".repeat(32), PemError::MalformedDekInfo),
        (iv, &"é".repeat(16), PemError::MalformedDekInfo),
        (
            "AES-256-CBC",
            "RC2-CBC",
            PemError::UnknownEncryption("RC2-CBC".to_owned()),
        ),
    ] {
        let pem = EC_SEC1_AES256.replacen(from, to, 1);
        assert_eq!(key(&pem, Some("swordfish")), Err(error));
    }

    let empty = format!(
        "-----BEGIN PRIVATE KEY-----\nDEK-Info: AES-256-CBC,{iv}\n-----END PRIVATE KEY-----"
    );
    assert_eq!(key(&empty, Some("swordfish")), Err(PemError::PartialBlock));
}

#[test]
fn a_line_break_may_be_part_of_a_password() {
    let der = ApiKey::from_seed(Key256::new([7; 32])).to_pkcs8_der();
    for (password, input) in [
        ("swordfish\n", "swordfish\n"),
        ("swordfish", "swordfish\r\n"),
    ] {
        let encrypted = encrypt_private_key(der.expose(), password).unwrap();
        let parsed = key(encrypted.expose(), Some(input)).unwrap();
        assert_eq!(parsed.secret_der(), der.expose());
    }
}

#[test]
fn keys_are_written_and_read() {
    let api_key = ApiKey::from_seed(Key256::new([7; 32]));
    let der = api_key.to_pkcs8_der();
    let plain = encode_private_key(der.expose());
    let encrypted = encrypt_private_key(der.expose(), "swordfish").unwrap();
    for (pem, password) in [(&plain, None), (&encrypted, Some("swordfish"))] {
        let parsed = key(pem.expose(), password).unwrap();
        assert_eq!(parsed.secret_der(), der.expose());
        let parsed = api_key_from_pkcs8(parsed.secret_der()).unwrap();
        assert!(parsed.seed() == api_key.seed());
    }
    let lines: Vec<&str> = encrypted.expose().lines().collect();
    assert_eq!(
        lines[..2],
        ["-----BEGIN PRIVATE KEY-----", "Proc-Type: 4,ENCRYPTED"]
    );
    assert_eq!(lines[2].len(), "DEK-Info: AES-256-CBC,".len() + 32);
    assert_eq!(lines[3], "");
    assert_eq!(lines.last(), Some(&"-----END PRIVATE KEY-----"));
    let second_encryption = encrypt_private_key(der.expose(), "swordfish").unwrap();
    assert_ne!(second_encryption.expose(), encrypted.expose());
}

#[test]
fn written_pem_matches_openssl() {
    let block = &blocks(ED25519.as_bytes())[0];
    assert_eq!(encode_private_key(&block.der).expose(), ED25519);
    let certificate = &certificates(EMAIL_SAN.as_bytes()).unwrap()[0];
    let text = encode_certificate(certificate);
    assert_eq!(text, EMAIL_SAN);
    // The buffer has never grown, which would leave a copy of a secret in memory.
    assert_eq!(text.capacity(), text.len());
}

#[test]
fn text_around_blocks_is_skipped() {
    let file = "\
text
-----BEGIN A-----
Name: value: more
 Other :x

aGk=
-----END A-----
 -----BEGIN INDENTED-----
aGk=
-----END INDENTED-----
-----BEGIN MISMATCH-----
aGk=
-----END OTHER-----
-----BEGIN NOT BASE64-----
a-k=
-----END NOT BASE64-----
-----BEGIN UNFINISHED-----
aGk=
-----BEGIN B-----
-----END B-----\x20\t
-----BEGIN C D-----
aG\x20
k=\t
-----END C D-----
-----BEGIN LAST-----
aGk=
";

    let blocks = blocks(file.as_bytes());
    let labels: Vec<&str> = blocks.iter().map(|block| block.label.as_str()).collect();
    assert_eq!(labels, ["A", "INDENTED", "B", "C D"]);
    assert_eq!(blocks[0].header("Name"), Some("value: more"));
    assert_eq!(blocks[0].header("Other"), Some("x"));
    assert_eq!(blocks[0].header("name"), None);
    let contents: Vec<&[u8]> = blocks.iter().map(|block| block.der.as_slice()).collect();
    assert_eq!(contents, [&b"hi"[..], b"hi", b"", b"hi"]);
}

fn read_all(pem: &[u8]) {
    let _ = certificates(pem);
    let _ = private_key(pem, None);
    let _ = private_key(pem, Some("swordfish"));
    let _ = is_encrypted(pem);
    for block in blocks(pem) {
        let _ = api_key_from_pkcs8(&block.der);
    }
}

proptest! {
    #[test]
    fn parsing_arbitrary_bytes_never_panics(
        bytes in proptest::collection::vec(any::<u8>(), 0..200),
    ) {
        read_all(&bytes);
        let label = "-----BEGIN PRIVATE KEY-----\n".as_bytes();
        read_all(&[label, &bytes, b"\n-----END PRIVATE KEY-----"].concat());
        let framed = encode_private_key(&bytes);
        read_all(framed.expose().as_bytes());
        prop_assert_eq!(&*blocks(framed.expose().as_bytes())[0].der, &bytes);
    }

    #[test]
    fn parsing_arbitrary_lines_never_panics(
        lines in proptest::collection::vec(
            "-----(BEGIN|END) (A|PRIVATE KEY|CERTIFICATE)-----|DEK-Info: \
             .{0,40}|[A-Za-z0-9+/=]{0,20}",
            0..12,
        ),
    ) {
        read_all(lines.join("\n").as_bytes());
    }

    #[test]
    fn a_changed_encrypted_key_never_panics(index in 0..400usize, byte: u8) {
        let mut pem = EC_SEC1_AES256.as_bytes().to_vec();
        let index = index % pem.len();
        pem[index] = byte;
        read_all(&pem);
    }

    #[test]
    fn a_changed_encrypted_pkcs8_key_never_panics(index in 0..155usize, byte: u8) {
        let file = include_str!("../../testdata/pem/encrypted-pkcs8.pem");
        let mut der = blocks(file.as_bytes()).remove(0).der;
        // Don't change the iteration count, because a large count would make the test slow.
        let iteration_count_bytes = 43..47;
        if !iteration_count_bytes.contains(&index) {
            der[index] = byte;
        }
        read_all(block::encode(ENCRYPTED_PRIVATE_KEY, "", &der).as_bytes());
    }

    #[test]
    fn key_encryption_round_trips(
        content in proptest::collection::vec(any::<u8>(), 0..100),
        password in ".{1,20}",
    ) {
        let (dek_info, encrypted) = encryption::encrypt(&content, password.as_bytes()).unwrap();
        let decrypted = encryption::decrypt(&dek_info, &encrypted, password.as_bytes());
        prop_assert_eq!(&*decrypted.unwrap(), &content);
    }
}
