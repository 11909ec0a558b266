//! Builds responses with the content type of AWS KMS.

use bytes::Bytes;
use keswick_base::secret::SecretBytes;
use keswick_wire::aws_kms::AwsCryptoResponse;

use crate::message::reply::Reply;

pub(super) fn json(body: &impl serde::Serialize) -> Reply {
    // Serializing fails only for a map whose keys are not strings, which no response has.
    aws_json_reply(Bytes::from(serde_json::to_vec(body).unwrap_or_default()))
}

pub(super) fn key_result_reply(response: &AwsCryptoResponse<'_>) -> Reply {
    aws_json_reply(Bytes::from_owner(SecretBytes::new(response.to_json())))
}

pub(super) fn aws_json_reply(body: Bytes) -> Reply {
    Reply::with_content_type("application/x-amz-json-1.1", body)
}
