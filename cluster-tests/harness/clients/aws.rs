//! Signs requests of the AWS KMS API with the AWS library.

use std::time::SystemTime;

use aws_credential_types::Credentials;
use aws_sigv4::http_request::{SignableBody, SignableRequest, SigningSettings, sign};
use aws_sigv4::sign::v4;
use serde_json::{Value, json};

use crate::harness::clients::aws_model::assert_follows_model;
use crate::harness::clients::certs::{encode_base64, identity};
use crate::harness::http::{ClientSettings, Request, Response};

/// An identity and its secret.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct AwsClient {
    identity: String,
    secret: String,
}

impl AwsClient {
    /// Asks the server at `port` for the current secret of the test identity `name`, as `kes identity aws` does.
    pub(crate) async fn named(port: u16, name: &str) -> Self {
        Self::with_clients_key(port, name, "aws-kms-clients").await
    }

    /// Like [`Self::named`], for a server with another `aws_kms.clients_key`.
    pub(crate) async fn with_clients_key(port: u16, name: &str, clients_key: &str) -> Self {
        let identity = identity(name);
        let message = encode_base64(format!("aws-kms:{identity}").as_bytes());
        let request = Request::new("PUT", &format!("/v1/key/hmac/{clients_key}"))
            .body(json!({ "message": message }).to_string());
        let admin = ClientSettings::named(port, "admin");
        let response = admin.request(&request).await.expect("a response");
        let body = response.json();
        let secret = body["hmac"]
            .as_str()
            .unwrap_or_else(|| panic!("no secret: {}", response.text()));
        Self {
            identity,
            secret: secret.to_owned(),
        }
    }

    /// Returns a signed request.
    pub(crate) fn request(&self, operation: &str, body: &Value) -> Request {
        self.request_at(SystemTime::now(), operation, body)
    }

    /// Returns a request that is signed by a client whose clock shows `time`.
    pub(crate) fn request_at(&self, time: SystemTime, operation: &str, body: &Value) -> Request {
        let client = Credentials::new(&self.identity, &self.secret, None, None, "test").into();
        let settings = v4::SigningParams::builder()
            .identity(&client)
            .region("us-east-1")
            .name("kms")
            .time(time)
            .settings(SigningSettings::default())
            .build()
            .expect("parameters");

        let (target, body) = (format!("TrentService.{operation}"), body.to_string());
        let headers = [("host", "127.0.0.1"), ("x-amz-target", &target)];
        let signable = SignableRequest::new(
            "POST",
            "https://127.0.0.1/",
            headers.into_iter(),
            SignableBody::Bytes(body.as_bytes()),
        );
        let (instructions, _) = sign(signable.expect("a request"), &settings.into())
            .expect("signed")
            .into_parts();

        let mut request = Request::new("POST", "/").header("x-amz-target", &target);
        for (name, value) in instructions.headers() {
            request = request.header(name, value);
        }
        request.body(body)
    }

    /// Sends a signed request to the server at `port`, without a client certificate. Asserts that the
    /// response has the form of botocore's model.
    pub(crate) async fn send(&self, port: u16, operation: &str, body: &Value) -> Response {
        let (dial, request) = (
            ClientSettings::anonymous(port),
            self.request(operation, body),
        );
        let response = dial.request(&request).await.expect("a response");
        assert_follows_model(operation, &response);
        response
    }
}
