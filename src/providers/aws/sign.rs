//! Signs requests with AWS Signature Version 4.

use std::time::SystemTime;

use aws_sigv4::http_request::{
    PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SigningSettings,
    UriPathNormalizationMode, sign as sign_http,
};
use aws_sigv4::sign::v4::SigningParams;
use http::Method;
use http::header::HeaderName;
use keswick_http_client::RemoteError;
use sha2::{Digest as _, Sha256};

use super::credentials::Credentials;

/// Name of S3 in request signatures.
pub(super) const S3: &str = "s3";

/// Signs a request for the given AWS service and region, and returns the authentication headers.
pub(super) fn sign(
    (method, url): (&Method, &str),
    (service, region): (&str, &str),
    credentials: &Credentials,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Result<Vec<(HeaderName, String)>, RemoteError> {
    let unusable = |error: &dyn std::error::Error| {
        RemoteError::Unusable(format!("failed to sign the request: {error}"))
    };

    let mut settings = SigningSettings::default();
    if service == S3 {
        settings.percent_encoding_mode = PercentEncodingMode::Single;
        settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
        settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
    }

    let identity = credentials.for_sdk().into();
    let params = SigningParams::builder()
        .identity(&identity)
        .region(region)
        .name(service)
        .time(SystemTime::now())
        .settings(settings)
        .build()
        .map_err(|error| unusable(&error))?;

    // Pass only the hash of the body, because the signing library logs its input.
    let digest = SignableBody::Precomputed(hex::encode(Sha256::digest(body)));
    let headers = headers.iter().copied();
    let request = SignableRequest::new(method.as_str(), url, headers, digest)
        .map_err(|error| unusable(&error))?;
    let (instructions, _signature) = sign_http(request, &params.into())
        .map_err(|error| unusable(&error))?
        .into_parts();

    instructions
        .headers()
        .map(|(name, value)| {
            HeaderName::from_bytes(name.as_bytes()).map(|name| (name, value.to_owned()))
        })
        .collect::<Result<_, _>>()
        .map_err(|error| unusable(&error))
}
