//! AWS Signature Version 4. An input has one line for each value of [`HEADERS`], and then the body.

// The module is private to its crate.
#[cfg_attr(
    test,
    allow(unused, reason = "its unit tests don't run in this program")
)]
#[path = "../../../src/api/aws/signature.rs"]
mod signature;

use std::time::{Duration, UNIX_EPOCH};

use aws_credential_types::Credentials;
use aws_sigv4::http_request::{SignableBody, SignableRequest, SigningSettings, sign};
use aws_sigv4::sign::v4::SigningParams;
use keswick_base::clock::Timestamp;
use keswick_base::secret::SecretString;

use self::signature::{Authorization, SignedRequest, is_authentic};

const HEADERS: [&str; 4] = ["authorization", "x-amz-date", "host", "x-amz-target"];
const DATE: &str = "20270115T080000Z";
const NOW: Timestamp = Timestamp {
    seconds: 1_800_000_000,
    nanos: 0,
};
const HOST: &str = "kes.example.org";
const OPERATION: &str = "TrentService.DescribeKey";
const BODY: &str = r#"{"KeyId":"my-key"}"#;
const SECRET: &str = "secret";

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let identity = Credentials::new("client", SECRET, None, None, "fuzz").into();
    let parameters = SigningParams::builder()
        .identity(&identity)
        .region("us-east-1")
        .name("kms")
        .time(UNIX_EPOCH + Duration::from_secs(NOW.seconds.unsigned_abs()))
        .settings(SigningSettings::default())
        .build()
        .expect("all parameters");

    let headers = [("host", HOST), ("x-amz-target", OPERATION)].into_iter();
    let request = SignableRequest::new("POST", "/", headers, SignableBody::Bytes(BODY.as_bytes()));
    let signed = sign(request.expect("a request"), &parameters.into()).expect("a signature");

    let (_, authorization) = signed
        .output()
        .headers()
        .find(|(name, _)| *name == "authorization")
        .expect("the header");
    vec![
        [authorization, DATE, HOST, OPERATION, BODY]
            .join("\n")
            .into(),
    ]
}

pub(super) fn check(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let lines = text.splitn(HEADERS.len() + 1, '\n').collect::<Vec<_>>();
    let header = |name: &str| {
        lines
            .get(HEADERS.iter().position(|known| *known == name)?)
            .copied()
    };
    let body = lines.get(HEADERS.len()).unwrap_or(&"").as_bytes();
    let request = SignedRequest {
        method: "POST",
        path: "/",
        query: "",
        body,
        header: &header,
    };

    let secret = SecretString::new(SECRET.to_owned());
    let is_accepted = Authorization::parse(lines[0])
        .is_some_and(|authorization| is_authentic(&request, &authorization, &secret, NOW));

    // Only the request of the seed has been signed.
    if is_accepted {
        assert_eq!(
            [lines[1], lines[2].trim(), lines[3].trim(), lines[4]],
            [DATE, HOST, OPERATION, BODY]
        );
    }
    is_accepted
}
