//! Requests about signing keys.

use keswick_wire::go_json::to_go_json;
use keswick_wire::routes;
use keswick_wire::signing::{self, CreateSigningKeyRequest, SignResponse, SignatureRequest};

use crate::{Client, ClientError, RESPONSE_BYTES_MAX, post};

impl Client {
    /// Creates the signing key `name`.
    pub async fn create_signing_key(&self, name: &str, key_type: &str) -> Result<(), ClientError> {
        let body = to_go_json(&CreateSigningKeyRequest {
            key_type: key_type.to_owned(),
        });
        self.send_expecting_success(post(routes::KEY_CREATE_SIGNING, name, body)?)
            .await
    }

    /// Signs with the key `name`.
    pub async fn sign(
        &self,
        name: &str,
        request: &SignatureRequest,
    ) -> Result<SignResponse, ClientError> {
        let call = post(routes::KEY_SIGN, name, to_go_json(request))?;
        self.send_and_parse(&call, RESPONSE_BYTES_MAX, signing::parse_sign_response)
            .await
    }

    /// Returns whether the signature in `request` is valid for the key `name`.
    pub async fn verify(
        &self,
        name: &str,
        request: &SignatureRequest,
    ) -> Result<bool, ClientError> {
        let call = post(routes::KEY_VERIFY, name, to_go_json(request))?;
        Ok(self
            .send_and_parse(&call, RESPONSE_BYTES_MAX, signing::parse_verify_response)
            .await?
            .valid)
    }
}
