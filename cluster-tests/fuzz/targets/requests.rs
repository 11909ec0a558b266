//! Request bodies of the KES, transit and AWS KMS APIs. Each input goes to all parsers.

use keswick_wire::aws_kms::AwsRequest;
use keswick_wire::transit::{self, TransitQuery, parse_settings};
use keswick_wire::{cluster, log_level, policy_request, request};

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = vec![
        request::import(&[1; 32], "AES256"),
        request::encrypt(b"plaintext", b"context"),
        request::decrypt(b"ciphertext", b"context"),
        request::hmac(b"message"),
        transit::signature_text(2, b"signature", false).into(),
        TransitQuery::default().to_string().into(),
    ];
    seeds.extend(
        include_str!("../seeds/requests.jsonl")
            .lines()
            .map(Vec::from),
    );
    seeds
}

pub(super) fn check(body: &[u8]) -> bool {
    if let Ok(parsed) = request::parse_encrypt(body) {
        let encoded = request::encrypt(parsed.plaintext.expose(), &parsed.context);
        let copy = request::parse_encrypt(&encoded).expect("our own encoding");
        assert_eq!(copy.plaintext.expose(), parsed.plaintext.expose());
        assert_eq!(copy.context, parsed.context);
    }

    let _ = cluster::parse_member_change(body);
    let _ = transit::parse_verified_fields(body);
    let aws = serde_json::from_slice::<AwsRequest>(body);

    let accepted = [
        request::parse_import(body).is_ok(),
        request::parse_generate(body).is_ok(),
        request::parse_decrypt(body).is_ok(),
        request::parse_hmac(body).is_ok(),
        policy_request::parse_policy_request(body).is_ok(),
        policy_request::parse_assign_request(body).is_ok(),
        cluster::parse_join(body).is_ok(),
        log_level::parse_change(body).is_ok(),
        transit::parse_crypto_request(body).is_ok(),
        transit::kv::parse_write(body).is_ok(),
        transit::kv::parse_versions(body).is_ok(),
        keswick_wire::kv::SecretImportRequest::parse(body).is_some(),
        transit::parse_digest_request(body).is_ok(),
        transit::parse_signing_request(body).is_ok(),
        transit::parse_signature(body).is_ok(),
        transit::JwtLogin::parse(body).is_ok(),
        transit::BackupRequest::parse(body).is_ok(),
        parse_settings::<transit::TransitKeySettings>(body).is_ok(),
        parse_settings::<transit::RandomSettings>(body).is_ok(),
        parse_settings::<transit::TokenSettings>(body).is_ok(),
        TransitQuery::parse(&String::from_utf8_lossy(body)).is_some(),
        aws.is_ok_and(|request| request.unsupported_feature().is_none()),
    ];
    accepted.contains(&true)
}
