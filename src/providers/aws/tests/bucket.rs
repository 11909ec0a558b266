//! Tests of rules of AWS S3 that the object stores in CI don't enforce.

use keswick_keystore::bucket::Bucket as _;
use keswick_test_services::server::{FakeRequest, FakeResponse, FakeServer};

use super::FakeAws;
use crate::aws::AwsSettings;
use crate::aws::s3::S3Bucket;

#[tokio::test]
async fn the_digest_of_an_upload_is_signed() {
    let server = FakeServer::start(|request: &FakeRequest| {
        let signature = request.header("authorization").unwrap_or_default();
        let is_signed =
            signature.contains("SignedHeaders=content-md5;host;x-amz-content-sha256;x-amz-date,");
        FakeResponse::empty(if is_signed { 200 } else { 403 })
    });
    let settings = AwsSettings {
        endpoint: server.url(),
        ..FakeAws::start().settings()
    };
    let bucket = S3Bucket::new(settings, "backups", "kes/").expect("valid settings");
    bucket
        .put("snapshot", vec![1; 10].into())
        .await
        .expect("the upload is accepted");
}
