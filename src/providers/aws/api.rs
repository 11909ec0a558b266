//! Sends signed requests to AWS Secrets Manager and AWS KMS.

use std::sync::Arc;

use http::Method;
use http::header::{CONTENT_TYPE, HeaderName};
use keswick_crypto::random;
use keswick_http_client::{
    HttpClient, RemoteError, RemoteResponse, Request, RetryPolicy, Session, Token,
};
use keswick_keystore::StoreError;
use keswick_keystore::remote::IntoStoreError as _;
use reqwest::Url;
use serde::Serialize;

use super::credentials::{AwsAuthenticator, Credentials};
use super::sign::sign;
use super::wire::{explain, hint};

/// Short name of this keystore in errors and logs.
pub(super) const STORE: &str = "aws";

const TARGET: HeaderName = HeaderName::from_static("x-amz-target");
pub(super) const JSON: &str = "application/x-amz-json-1.1";

/// An operation of the AWS API.
#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    CreateSecret,
    GetSecretValue,
    DeleteSecret,
    ListSecrets,
    /// Encrypts with a KMS key.
    Encrypt,
    /// Decrypts with a KMS key.
    Decrypt,
}

/// The names that identify an AWS service in requests.
#[derive(Clone, Copy)]
pub(super) struct Service {
    /// Service name in request signatures.
    pub(super) name: &'static str,
    /// Prefix of the operation in the `X-Amz-Target` header.
    target: &'static str,
}

/// Secrets Manager.
pub(super) const SECRETS: Service = Service {
    name: "secretsmanager",
    target: "secretsmanager",
};

/// The Key Management Service.
pub(super) const KMS: Service = Service {
    name: "kms",
    target: "TrentService",
};

/// Client for one AWS service, with its connections and credentials.
pub(super) struct Api {
    pub(super) service: Service,
    pub(super) client: Arc<HttpClient>,
    pub(super) session: Session<AwsAuthenticator>,
    /// URL to which all requests are sent.
    pub(super) url: Url,
    pub(super) region: String,
}

impl Api {
    /// Signs and sends `request`. Looks up the credentials again if the service rejects them.
    pub(super) async fn call(
        &self,
        operation: Operation,
        request: Request,
    ) -> Result<RemoteResponse, RemoteError> {
        let target = format!("{}.{operation:?}", self.service.target);
        let request = request
            .header(TARGET, &target)?
            .header(CONTENT_TYPE, JSON)?;

        let send = |token: Arc<Token<Credentials>>| {
            let request = request.clone();
            let target = &target;
            async move {
                let credentials = token.secret().checked()?;
                let signed = [("content-type", JSON), ("x-amz-target", target)];
                let signature = sign(
                    (&Method::POST, self.url.as_str()),
                    (self.service.name, &self.region),
                    credentials,
                    &signed,
                    request.body_bytes(),
                )?;

                let mut request = request;
                for (name, value) in signature {
                    request = request.secret_header(name, &value)?;
                }
                self.client.send(&request).await
            }
        };

        self.session.call(send).await
    }
}

/// Builds a retryable POST request with the JSON `body`. All AWS calls use POST, including reads.
pub(super) fn request(body: &impl Serialize) -> Result<Request, StoreError> {
    let request = Request::new(Method::POST, "/").retry_policy(RetryPolicy::Always);
    request.json(body).map_err(|error| error.into_store(STORE))
}

/// Generates an idempotency token, which lets AWS recognize a retried request.
pub(super) fn request_token() -> Result<String, StoreError> {
    let bytes: [u8; 16] = random::array().map_err(|error| failed(error.to_string()))?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}

/// Converts an error response to a `StoreError`. The message names the setting that probably caused
/// the error, if known.
pub(super) fn error_from_response(response: &RemoteResponse, operation: &str) -> StoreError {
    response
        .refused(operation, |response| {
            let message = explain(response)?;
            Some(match hint(response) {
                Some(setting) => {
                    format!("{message} (check keystore.aws.secretsmanager.{setting})")
                }
                None => message,
            })
        })
        .into_store(STORE)
}

/// Creates an error for an invalid response.
pub(super) fn failed(problem: impl Into<String>) -> StoreError {
    StoreError::Failed {
        store: STORE,
        source: problem.into().into(),
    }
}
