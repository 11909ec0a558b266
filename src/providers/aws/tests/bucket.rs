//! Tests of rules of AWS S3 that the object stores in CI don't enforce.

use std::sync::atomic::{AtomicUsize, Ordering};

use keswick_keystore::bucket::Bucket as _;
use keswick_test_services::limits::scale_time;
use keswick_test_services::server::{FakeRequest, FakeResponse, FakeServer};

use super::FakeAws;
use crate::aws::AwsSettings;
use crate::aws::s3::S3Bucket;

fn bucket_at(server: &FakeServer) -> S3Bucket {
    let settings = AwsSettings {
        endpoint: server.url(),
        ..FakeAws::start().settings()
    };
    S3Bucket::new(settings, "backups", "kes/").expect("valid settings")
}

fn error(status: u16, code: &str) -> FakeResponse {
    FakeResponse::text(status, &format!("<Error><Code>{code}</Code></Error>"))
}

#[tokio::test(start_paused = true)]
async fn temporary_errors_are_retried_for_a_limited_time() {
    scale_time();
    // The store responds `times` times with the error `status` and `code`, and then accepts the
    // write.
    for (status, code, times, succeeds) in [
        (503, "SlowDown", 7, true),
        (400, "RequestTimeout", 2, true),
        (200, "InternalError", 2, true),
        (503, "SlowDown", 100, false),
        (403, "AccessDenied", 1, false),
    ] {
        let requests = AtomicUsize::new(0);
        let server = FakeServer::start(move |_: &FakeRequest| {
            if requests.fetch_add(1, Ordering::Relaxed) < times {
                error(status, code)
            } else {
                FakeResponse::empty(200)
            }
        });
        let written = bucket_at(&server).put("snapshot", vec![1].into()).await;
        assert_eq!(written.is_ok(), succeeds, "{code}: {written:?}");
    }
}

#[tokio::test]
async fn a_redirect_names_the_region_of_the_bucket() {
    let server = FakeServer::start(|_: &FakeRequest| {
        error(301, "PermanentRedirect").header("x-amz-bucket-region", "eu-west-2")
    });
    let refused = bucket_at(&server).list("").await.expect_err("a redirect");
    assert!(
        refused.to_string().contains("region eu-west-2"),
        "{refused}"
    );
}

#[tokio::test]
async fn the_digest_and_the_range_are_signed() {
    let server = FakeServer::start(|request: &FakeRequest| {
        if request.signs_aws_headers() {
            FakeResponse::empty(200)
        } else {
            error(403, "HeadersNotSigned")
        }
    });
    let bucket = bucket_at(&server);
    bucket
        .put("snapshot", vec![1; 10].into())
        .await
        .expect("written");
    assert!(bucket.get("snapshot", 0).await.is_ok());
}
