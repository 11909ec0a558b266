//! Selects the API that handles a request. To add an API, implement [`FrontEndOperation`](super::dispatch::FrontEndOperation) and call it
//! here.
//!
//! Hot path.

use super::context::Api;
use super::incoming::{BodyReceiver, Client, RequestHead};
use super::reply::Reply;
use super::{aws, kes, transit};

impl Api {
    /// Responds to a request. The body is only read if the request is authorized or the body is needed to verify a
    /// signature. The caller must drain an unread body.
    pub async fn respond(
        &self,
        head: &RequestHead<'_>,
        client: &Client<'_>,
        body: &mut impl BodyReceiver,
    ) -> Reply {
        // Key requests are the most frequent, so they skip loading the settings of the other APIs. The futures of those
        // APIs are boxed to keep this future small.
        if !head.path.starts_with("/v1/key/") && !kes::is_oversized(head) {
            if let Some(found) = transit::find(self, head) {
                return Box::pin(transit::respond(self, found, head, client, body)).await;
            }
            if aws::is_aws_request(self, head) {
                return Box::pin(aws::respond(self, head, client, body)).await;
            }
        }
        kes::respond(self, head, client, body).await
    }
}
