//! Verifies AWS Signature Version 4, which proves the sender and the integrity of a request. See
//! <https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_sigv-create-signed-request.html>.

use keswick_base::clock::Timestamp;
use keswick_base::secret::SecretString;
use keswick_crypto::hmac::sum_with;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// Maximum clock skew between client and server, in seconds.
const CLOCK_SKEW_MAX: i64 = 5 * 60;

/// A signed request, as it arrived.
pub(super) struct SignedRequest<'a> {
    pub(super) method: &'a str,
    /// The path, still percent-encoded.
    pub(super) path: &'a str,
    pub(super) query: &'a str,
    pub(super) body: &'a [u8],
    /// Looks up the value of a header by name.
    pub(super) header: &'a dyn Fn(&str) -> Option<&'a str>,
}

/// A parsed `Authorization` header.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Authorization<'a> {
    /// The access key ID, which is the client's identity.
    pub(super) client: &'a str,
    /// Credential scope: date, region, service and `aws4_request`.
    scope: &'a str,
    headers: &'a str,
    signature: &'a str,
}

impl<'a> Authorization<'a> {
    /// Parses the header. Returns `None` if it is not a Signature Version 4 header.
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let mut parts = text.strip_prefix(ALGORITHM)?.split(',').map(str::trim);
        let mut part = |name: &str| parts.next()?.strip_prefix(name);
        let (client, scope) = part("Credential=")?.split_once('/')?;

        Some(Self {
            client,
            scope,
            headers: part("SignedHeaders=")?,
            signature: part("Signature=")?,
        })
    }
}

/// Returns whether `request` has a time of signing that is too far from `now`.
pub(super) fn has_skewed_time(request: &SignedRequest<'_>, now: Timestamp) -> bool {
    let signed_at = (request.header)("x-amz-date").and_then(parse_amz_date);
    signed_at.is_some_and(|signed_at| !is_recent(signed_at, now))
}

fn is_recent(signed_at: i64, now: Timestamp) -> bool {
    now.seconds.abs_diff(signed_at) <= CLOCK_SKEW_MAX.unsigned_abs()
}

/// Returns whether `request` was signed with `secret`, at a time within the allowed clock skew.
pub(super) fn is_authentic(
    request: &SignedRequest<'_>,
    authorization: &Authorization<'_>,
    secret: &SecretString,
    now: Timestamp,
) -> bool {
    let Some(date) = (request.header)("x-amz-date") else {
        return false;
    };

    let is_recent = parse_amz_date(date).is_some_and(|signed_at| is_recent(signed_at, now));

    let names = || authorization.headers.split(';');
    // The signature must cover the host, the time and the operation.
    let is_complete = ["host", "x-amz-date", "x-amz-target"]
        .iter()
        .all(|required| names().any(|name| name == *required));

    // AWS requires sorted header names. The check also rejects duplicates, which could make a small
    // request expensive to verify.
    let is_sorted = names().is_sorted_by(|name, next| name < next);

    if !is_recent || !is_complete || !is_sorted || !is_kms_scope(authorization.scope, date) {
        return false;
    }

    signature_of(request, authorization, date, secret).is_some_and(|signature| {
        signature
            .as_bytes()
            .ct_eq(authorization.signature.as_bytes())
            .into()
    })
}

/// Computes the expected signature of `request` for `secret`. Returns `None` if the request lacks
/// one of the signed headers.
fn signature_of(
    request: &SignedRequest<'_>,
    authorization: &Authorization<'_>,
    date: &str,
    secret: &SecretString,
) -> Option<String> {
    let mut canonical = format!("{}\n{}\n{}\n", request.method, request.path, request.query);
    for name in authorization.headers.split(';') {
        let value = (request.header)(name)?;
        canonical.push_str(name);
        canonical.push(':');
        for (index, word) in value.split_ascii_whitespace().enumerate() {
            if index > 0 {
                canonical.push(' ');
            }
            canonical.push_str(word);
        }
        canonical.push('\n');
    }
    let body = hex::encode(Sha256::digest(request.body));
    canonical.push_str(&format!("\n{}\n{body}", authorization.headers));

    let canonical_hash = hex::encode(Sha256::digest(canonical.as_bytes()));
    let scope = authorization.scope;
    let text = format!("{ALGORITHM}\n{date}\n{scope}\n{canonical_hash}");

    // Derive the signing key from the secret and each part of the scope.
    let prefixed_secret = SecretString::new(format!("AWS4{}", secret.expose()));
    let mut key = sum_with(prefixed_secret.expose().as_bytes(), day(scope).as_bytes());
    for part in scope.split('/').skip(1) {
        key = sum_with(key.as_slice(), part.as_bytes());
    }

    Some(hex::encode(
        sum_with(key.as_slice(), text.as_bytes()).as_slice(),
    ))
}

/// Returns the headers of a request signed by `client` at the current time.
#[cfg(test)]
pub(crate) fn sign_request(
    client: &str,
    secret: &str,
    operation: &str,
    body: &[u8],
) -> Vec<(&'static str, String)> {
    let now: String = Timestamp::now().to_rfc3339()[..19]
        .chars()
        .filter(|char| !['-', ':'].contains(char))
        .collect();
    let date = format!("{now}Z");
    let scope = format!("{}/us-east-1/kms/aws4_request", &date[..8]);

    let mut headers = vec![
        ("host", "kes.example.org".to_owned()),
        ("x-amz-date", date.clone()),
        ("x-amz-target", format!("TrentService.{operation}")),
    ];
    let authorization = Authorization {
        client,
        scope: &scope,
        headers: "host;x-amz-date;x-amz-target",
        signature: "",
    };

    let header = |name: &str| {
        headers
            .iter()
            .find(|(header_name, _)| *header_name == name)
            .map(|(_, value)| value.as_str())
    };
    let request = SignedRequest {
        method: "POST",
        path: "/",
        query: "",
        body,
        header: &header,
    };

    let secret = SecretString::new(secret.to_owned());
    let signature = signature_of(&request, &authorization, &date, &secret).expect("all headers");

    let text = format!(
        "{ALGORITHM} Credential={client}/{scope}, SignedHeaders={}, Signature={signature}",
        authorization.headers
    );
    headers.push(("authorization", text));
    headers
}

/// Returns whether `scope` names the day of `date` and the service KMS. Any region is accepted.
fn is_kms_scope(scope: &str, date: &str) -> bool {
    let parts: Vec<_> = scope.splitn(4, '/').collect();
    matches!(parts[..], [day, _region, "kms", "aws4_request"] if date.get(..8) == Some(day))
}

fn day(scope: &str) -> &str {
    scope.split('/').next().unwrap_or_default()
}

/// Converts a date such as `20150830T123600Z` to Unix seconds. Returns `None` if it is malformed.
fn parse_amz_date(date: &str) -> Option<i64> {
    let part = |from: usize, to: usize| date.get(from..to);
    let text = format!(
        "{}-{}-{}T{}:{}:{}Z",
        part(0, 4)?,
        part(4, 6)?,
        part(6, 8)?,
        part(9, 11)?,
        part(11, 13)?,
        part(13, 15)?
    );
    Some(Timestamp::parse_rfc3339(&text)?.seconds)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use aws_credential_types::Credentials;
    use aws_sigv4::http_request::{SignableBody, SignableRequest, SigningSettings, sign};
    use aws_sigv4::sign::v4;

    use super::*;

    const NOW: i64 = 1_797_898_870;
    const BODY: &[u8] = br#"{"KeyId":"k"}"#;

    /// Returns the headers of a request signed by the AWS library, including those that the library
    /// adds.
    fn signed_headers(secret: &str, service: &str) -> Vec<(String, String)> {
        let mut headers = vec![
            ("host".to_owned(), "kms.example.org:7373".to_owned()),
            ("x-amz-target".to_owned(), "TrentService.Encrypt".to_owned()),
            (
                "content-type".to_owned(),
                "application/x-amz-json-1.1".to_owned(),
            ),
        ];
        let identity = Credentials::new("client", secret, None, None, "test").into();
        let settings = v4::SigningParams::builder()
            .identity(&identity)
            .region("eu-central-1")
            .name(service)
            .time(UNIX_EPOCH + Duration::from_secs(NOW.unsigned_abs()))
            .settings(SigningSettings::default())
            .build()
            .expect("parameters");
        let request = SignableRequest::new(
            "POST",
            "https://kms.example.org:7373/",
            headers
                .iter()
                .map(|(name, value)| (name.as_str(), value.as_str())),
            SignableBody::Bytes(BODY),
        );
        let (instructions, _) = sign(request.expect("a request"), &settings.into())
            .expect("signed")
            .into_parts();
        for (name, value) in instructions.headers() {
            headers.push((name.to_owned(), value.to_owned()));
        }
        headers
    }

    fn accepts(headers: &[(String, String)], body: &[u8], secret: &str, now: i64) -> bool {
        let header = |name: &str| {
            headers
                .iter()
                .find(|(header_name, _)| header_name == name)
                .map(|(_, value)| value.as_str())
        };
        let authorization = header("authorization").expect("a header");
        let authorization = Authorization::parse(authorization).expect("a signature");
        assert_eq!(authorization.client, "client");
        let request = SignedRequest {
            method: "POST",
            path: "/",
            query: "",
            body,
            header: &header,
        };
        let secret = SecretString::new(secret.to_owned());
        let now = Timestamp {
            seconds: now,
            nanos: 0,
        };
        is_authentic(&request, &authorization, &secret, now)
    }

    #[test]
    fn signatures_of_the_aws_library_are_accepted() {
        let headers = signed_headers("secret", "kms");
        assert!(accepts(&headers, BODY, "secret", NOW + 299));
        assert!(!accepts(&headers, BODY, "other", NOW));
        assert!(!accepts(&headers, b"{}", "secret", NOW));
        assert!(!accepts(&headers, BODY, "secret", NOW + 301));
        assert!(!accepts(&headers, BODY, "secret", NOW - 301));
        for name in ["x-amz-target", "host"] {
            let mut changed = headers.clone();
            for (_, value) in changed
                .iter_mut()
                .filter(|(header_name, _)| header_name == name)
            {
                value.push('x');
            }
            assert!(!accepts(&changed, BODY, "secret", NOW), "{name}");
        }
    }

    #[test]
    fn a_signature_for_another_service_is_rejected() {
        let headers = signed_headers("secret", "s3");
        assert!(!accepts(&headers, BODY, "secret", NOW));
        let date = "20261222T002110Z";
        assert!(is_kms_scope("20261222//kms/aws4_request", date));
        for scope in [
            "20261222/",
            "/eu/kms/aws4_request",
            "20261222/eu/kms/aws4_request/x",
        ] {
            assert!(!is_kms_scope(scope, date), "{scope}");
        }
    }

    #[test]
    fn malformed_signatures_are_rejected() {
        for text in [
            "",
            "Bearer x",
            "AWS4-HMAC-SHA256 Credential=a, SignedHeaders=b, Signature=c",
        ] {
            assert_eq!(Authorization::parse(text), None, "{text}");
        }
    }
}
