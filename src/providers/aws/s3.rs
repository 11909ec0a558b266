//! Lists, reads, writes and deletes the objects in one folder of an S3 bucket, which holds
//! snapshots. Requests use path-style URLs. The signing and parsing helpers at the end are shared
//! with the crate `store_check`.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, ETAG, HeaderName, RANGE};
use keswick_base::tasks::backoff::{next_pause, with_jitter};
use keswick_base::text::base64;
use keswick_http_client::{
    ClientSettings, HttpClient, RemoteError, RemoteResponse, Request, RetryPolicy, Roots, Session,
    TlsOptions, Token,
};
use keswick_keystore::bucket::{
    Bucket, BucketFuture, ListedObject, ObjectEncryption, ObjectPart, PART_BYTES, Upload,
};
use keswick_keystore::rest::RestOpenError;
use md5::{Digest as _, Md5};
use reqwest::Url;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};
use zeroize::Zeroizing;

use super::credentials::{AwsAuthenticator, Credentials};
use super::open::{check_static_credentials, public_endpoint, url};
use super::sign::{S3, sign};
use super::{AwsSettings, xml};

/// Short name of the service in logs.
const STORE: &str = "snapshot bucket";

/// Timeout for a request that transfers a part of an object, including retries. It suffices for 0.6
/// Mbit/s.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(120);

/// Time after which a request to a busy store is no longer repeated. A node waits 30 s for
/// `kes cluster snapshot save` to continue its download.
const RETRY_TIME_MAX: Duration = Duration::from_secs(20);

/// Delay after the HTTP client's own quick retries have failed. It doubles with each retry.
const FIRST_BACKOFF: Duration = Duration::from_millis(500);

/// Maximum number of pages in a listing. A page has up to 1,000 objects.
const PAGES_MAX: usize = 100;

/// Header with the region of a bucket.
pub const BUCKET_REGION: HeaderName = HeaderName::from_static("x-amz-bucket-region");
const CONTENT_MD5: HeaderName = HeaderName::from_static("content-md5");
/// Header with the algorithm of an encrypted object.
pub const ENCRYPTION: HeaderName = HeaderName::from_static("x-amz-server-side-encryption");
/// Header with the ID of the key of an encrypted object.
pub const ENCRYPTION_KEY: HeaderName =
    HeaderName::from_static("x-amz-server-side-encryption-aws-kms-key-id");

/// A folder in a bucket of AWS or of another store with the S3 API.
pub struct S3Bucket {
    settings: AwsSettings,
    endpoint: Url,
    /// Whether the endpoint belongs to AWS. Unlike other stores, AWS never encrypts objects with a
    /// key from this key management server.
    is_aws: bool,
    bucket: String,
    /// Prefix of all keys. It is empty, or ends with a slash.
    folder: String,
    url: String,
    /// The connections and credentials, which the first request creates.
    client: OnceCell<(HttpClient, Session<AwsAuthenticator>)>,
}

impl S3Bucket {
    /// Creates a client for `folder` in `bucket`. Uses the region's public endpoint if none is set.
    /// Sends no request, and reads no file yet.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] with the name of the setting that is wrong.
    pub fn new(settings: AwsSettings, bucket: &str, folder: &str) -> Result<Self, RestOpenError> {
        check_static_credentials(&settings)?;
        let endpoint = match settings.endpoint.as_str() {
            "" => url(&public_endpoint(S3, &settings.region))?,
            endpoint => url(endpoint)?,
        };

        let host = endpoint.host_str().unwrap_or_default();
        Ok(Self {
            is_aws: settings.endpoint.is_empty() || host.ends_with(".amazonaws.com"),
            settings,
            endpoint,
            bucket: bucket.to_owned(),
            folder: folder.to_owned(),
            url: format!("s3://{bucket}/{folder}"),
            client: OnceCell::new(),
        })
    }

    async fn client(&self) -> Result<&(HttpClient, Session<AwsAuthenticator>), RemoteError> {
        let settings = &self.settings;
        let create = || async {
            let client = HttpClient::new(ClientSettings {
                tls: TlsOptions {
                    roots: settings.ca.clone().map_or(Roots::System, Roots::Only),
                    ..TlsOptions::default()
                },
                request_timeout: TRANSFER_TIMEOUT,
                // A busy store must not open the circuit breaker, because `send` waits for it.
                failure_of: |_| None,
                ..ClientSettings::new(STORE, vec![self.endpoint.clone()])
            })
            .map_err(|error| RemoteError::Unusable(error.to_string()))?;

            let authenticator =
                AwsAuthenticator::new(settings.credentials.as_ref(), &settings.region);
            Ok::<_, RemoteError>((client, Session::new(STORE, authenticator)))
        };

        self.client.get_or_try_init(create).await
    }

    /// Returns the percent-encoded path of the object `name`.
    fn path(&self, name: &str) -> String {
        let key = format!("{}{name}", self.folder);
        Request::path_of([self.bucket.as_str()].into_iter().chain(key.split('/')))
    }

    fn upload_path(&self, upload: &Upload) -> String {
        format!(
            "{}?uploadId={}",
            self.path(&upload.name),
            encode(&upload.id)
        )
    }

    /// Signs and sends a request, which `customize` may extend, and repeats it while the store is
    /// busy. Returns the response with any status.
    async fn send(
        &self,
        method: Method,
        path: String,
        customize: impl FnOnce(Request) -> Result<Request, RemoteError>,
    ) -> Result<RemoteResponse, RemoteError> {
        let url = format!("{}{path}", self.endpoint.as_str().trim_end_matches('/'));
        let request = Request::new(method.clone(), path).retry_policy(RetryPolicy::Always);
        let request = customize(request)?;

        let (client, session) = self.client().await?;
        let send = |token: Arc<Token<Credentials>>| {
            let request = signed(
                request.clone(),
                &method,
                &url,
                &self.settings.region,
                token.secret(),
            );
            async move { client.send(&request?).await }
        };

        let deadline = Instant::now() + RETRY_TIME_MAX;
        let mut backoff = FIRST_BACKOFF;
        let mut has_retried = false;
        loop {
            let response = session.call(send).await?;
            // Always retry once, because a store may need until the deadline to report a timeout.
            let is_out_of_time = has_retried && Instant::now() + backoff > deadline;
            if !is_temporary_error(&response) || is_out_of_time {
                return Ok(response);
            }

            sleep(with_jitter(backoff, 0.25)).await;
            backoff = next_pause(backoff, RETRY_TIME_MAX);
            has_retried = true;
        }
    }

    /// Sends `content` in a `PUT` request. A bucket with object lock requires the MD5 digest.
    async fn send_content(
        &self,
        path: String,
        content: Zeroizing<Vec<u8>>,
    ) -> Result<RemoteResponse, RemoteError> {
        let digest = base64::encode(&Md5::digest(content.as_slice()));
        let response = self.send(Method::PUT, path, |request| {
            let request = request
                .header(CONTENT_MD5, &digest)?
                .header(CONTENT_LENGTH, &content.len().to_string())?;
            Ok(request.body(content).with_long_timeout())
        });
        check_success(response.await?, "write an object")
    }

    /// Returns whether the object in `response` may depend on a key of this key management server.
    fn encryption_of(&self, response: &RemoteResponse) -> ObjectEncryption {
        if self.is_aws || !response.headers.contains_key(ENCRYPTION) {
            return ObjectEncryption::Independent;
        }

        match header(response, &ENCRYPTION_KEY) {
            Some(id) => ObjectEncryption::Key(key_name(id)),
            None => ObjectEncryption::UnknownKey,
        }
    }
}

impl Bucket for S3Bucket {
    fn url(&self) -> &str {
        &self.url
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BucketFuture<'a, Vec<ListedObject>> {
        Box::pin(async move {
            let first_page_path = format!(
                "{}?list-type=2&delimiter=%2F&prefix={}",
                Request::path_of([self.bucket.as_str()]),
                encode(&format!("{}{prefix}", self.folder))
            );
            let mut path = first_page_path.clone();
            let mut objects = Vec::new();

            for _ in 0..PAGES_MAX {
                let response = self.send(Method::GET, path, Ok).await?;
                let page = xml::object_page(&check_success(response, "list the objects")?.body)
                    .ok_or_else(|| malformed("is not a listing of objects"))?;

                objects.extend(page.objects.into_iter().filter_map(|object| {
                    let name = object.name.strip_prefix(&self.folder)?.to_owned();
                    (!name.is_empty()).then_some(ListedObject { name, ..object })
                }));

                match page.next {
                    Some(next) => {
                        path = format!("{first_page_path}&continuation-token={}", encode(&next));
                    }
                    None => return Ok(objects),
                }
            }

            Err(malformed("has too many pages; use a folder of its own"))
        })
    }

    fn get<'a>(&'a self, name: &'a str, offset: u64) -> BucketFuture<'a, Option<ObjectPart>> {
        Box::pin(async move {
            let range = format!("bytes={offset}-{}", offset + PART_BYTES as u64 - 1);
            let mut response = self
                .send(Method::GET, self.path(name), |request| {
                    let request = request.header(RANGE, &range)?;
                    Ok(request.response_bytes_max(PART_BYTES).with_long_timeout())
                })
                .await?;

            let code = xml::field(&response.body, "Error", "Code");
            let object_bytes = match response.status {
                404 if code.as_deref() == Some("NoSuchKey") => return Ok(None),
                200 if offset == 0 => response.body.len() as u64,
                // The header has the form `bytes FIRST-LAST/TOTAL`.
                206 => header(&response, &CONTENT_RANGE)
                    .and_then(|range| range.strip_prefix(&format!("bytes {offset}-")))
                    .and_then(|rest| rest.split_once('/')?.1.parse().ok())
                    .ok_or_else(|| malformed("does not have the requested range"))?,
                // An empty object has no first byte.
                416 if offset == 0 => {
                    response.body.clear();
                    0
                }
                _ => return Err(response.refused("read an object", explain)),
            };

            Ok(Some(ObjectPart {
                encryption: self.encryption_of(&response),
                bytes: std::mem::take(&mut *response.body),
                object_bytes,
            }))
        })
    }

    fn put<'a>(&'a self, name: &'a str, content: Zeroizing<Vec<u8>>) -> BucketFuture<'a, ()> {
        Box::pin(async move { self.send_content(self.path(name), content).await.map(drop) })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BucketFuture<'a, ()> {
        Box::pin(async move {
            let response = self.send(Method::DELETE, self.path(name), Ok).await?;
            match xml::field(&response.body, "Error", "Code").as_deref() {
                Some("NoSuchKey") => Ok(()),
                _ => check_success(response, "delete an object").map(drop),
            }
        })
    }

    fn begin_upload<'a>(&'a self, name: &'a str) -> BucketFuture<'a, String> {
        Box::pin(async move {
            let path = format!("{}?uploads=", self.path(name));
            let response = self.send(Method::POST, path, |request| {
                request.header(CONTENT_LENGTH, "0")
            });
            let response = check_success(response.await?, "begin an upload")?;
            xml::field(&response.body, "InitiateMultipartUploadResult", "UploadId")
                .ok_or_else(|| malformed("has no upload ID"))
        })
    }

    fn put_part<'a>(
        &'a self,
        upload: &'a Upload,
        content: Zeroizing<Vec<u8>>,
    ) -> BucketFuture<'a, String> {
        Box::pin(async move {
            let number = upload.parts.len() + 1;
            let path = format!("{}&partNumber={number}", self.upload_path(upload));
            let response = self.send_content(path, content).await?;
            header(&response, &ETAG)
                .map(str::to_owned)
                .ok_or_else(|| malformed("has no entity tag"))
        })
    }

    fn complete_upload<'a>(&'a self, upload: &'a Upload) -> BucketFuture<'a, ()> {
        Box::pin(async move {
            let parts = (1..)
                .zip(&upload.parts)
                .map(|(number, tag)| {
                    let tag = tag.replace('&', "&amp;").replace('<', "&lt;");
                    format!("<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag></Part>")
                })
                .collect::<String>();
            let body = format!(
                "<CompleteMultipartUpload xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
                 {parts}</CompleteMultipartUpload>"
            );

            let response = self.send(Method::POST, self.upload_path(upload), |request| {
                Ok(request.body(body.into_bytes().into()).with_long_timeout())
            });
            check_success(response.await?, "complete an upload").map(drop)
        })
    }

    fn abort_upload<'a>(&'a self, upload: &'a Upload) -> BucketFuture<'a, ()> {
        Box::pin(async move {
            let response = self.send(Method::DELETE, self.upload_path(upload), Ok);
            check_success(response.await?, "abort an upload").map(drop)
        })
    }
}

/// Adds the headers that authenticate `request`, which has this `method` and `url`.
pub fn signed(
    mut request: Request,
    method: &Method,
    url: &str,
    region: &str,
    credentials: &Credentials,
) -> Result<Request, RemoteError> {
    // AWS rejects an unsigned `Content-MD5`. The length is left out, because a proxy may change the
    // framing.
    let headers = request
        .text_headers()
        .filter(|(name, _)| *name != CONTENT_LENGTH)
        .collect::<Vec<_>>();

    let body = request.body_bytes();
    for (name, value) in sign(
        (method, url),
        (S3, region),
        credentials.checked()?,
        &headers,
        body,
    )? {
        request = request.secret_header(name, &value)?;
    }
    Ok(request)
}

/// Returns the name of the key in a key ID. MinIO uses `arn:aws:kms:NAME`, and other stores the
/// name alone, `alias/NAME`, or an ARN that ends with `key/NAME`.
pub fn key_name(id: &str) -> String {
    id.rsplit([':', '/']).take(1).collect()
}

/// Percent-encodes the value of a query parameter.
pub fn encode(value: &str) -> String {
    // Encode it as a path segment, and strip the leading slash.
    Request::path_of([value]).split_off(1)
}

/// Returns the header `name`, or `None` if it is missing or not ASCII.
pub fn header<'a>(response: &'a RemoteResponse, name: &HeaderName) -> Option<&'a str> {
    response.headers.get(name)?.to_str().ok()
}

/// Returns `response` unless it reports an error. S3 may send an error with status 200 if it has
/// begun to respond.
fn check_success(response: RemoteResponse, operation: &str) -> Result<RemoteResponse, RemoteError> {
    if (200..300).contains(&response.status) && explain(&response).is_none() {
        Ok(response)
    } else {
        Err(response.refused(operation, explain))
    }
}

/// Returns whether the store asks for the request to be repeated.
fn is_temporary_error(response: &RemoteResponse) -> bool {
    let code = xml::field(&response.body, "Error", "Code");
    matches!(response.status, 408 | 429 | 500 | 502..=504)
        || matches!(
            code.as_deref(),
            Some("RequestTimeout" | "SlowDown" | "InternalError" | "ServiceUnavailable")
        )
}

/// Returns the code and the message of an error response, or `None` if the response is not an S3
/// error.
fn explain(response: &RemoteResponse) -> Option<String> {
    let code = xml::field(&response.body, "Error", "Code")?;
    let message = xml::field(&response.body, "Error", "Message");

    // Garage names the region only in the body, and Google gives the cause in `Details`.
    let may_be_wrong_region = matches!(response.status, 301 | 307 | 400);
    let region = if may_be_wrong_region {
        header(response, &BUCKET_REGION)
            .map(str::to_owned)
            .or_else(|| xml::field(&response.body, "Error", "Region"))
    } else {
        None
    };
    let region = region.map(|region| format!(" (the bucket is in the region {region})"));
    let details = xml::field(&response.body, "Error", "Details").map(|text| format!(" ({text})"));

    Some(format!(
        "{code}{}: {}{}",
        region.unwrap_or_default(),
        message.unwrap_or_default(),
        details.unwrap_or_default()
    ))
}

/// Returns the error for a response that has this `problem`.
pub fn malformed(problem: &str) -> RemoteError {
    RemoteError::Malformed(format!("the response of the object store {problem}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_has_the_region_and_the_details_of_its_body() {
        let body = "<Error><Code>Wrong</Code><Message>no</Message><Region>garage</Region>\
                    <Details>a header is missing</Details></Error>";
        let response = RemoteResponse {
            status: 400,
            headers: Default::default(),
            body: body.as_bytes().to_vec().into(),
            request_line: String::new(),
            may_have_been_done: false,
        };

        assert_eq!(
            explain(&response).as_deref(),
            Some("Wrong (the bucket is in the region garage): no (a header is missing)")
        );
    }
}
