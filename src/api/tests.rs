//! Tests of the API without sockets, on an in-memory keystore.

mod aws;
mod busy_client;
mod clients_key;
mod names;
mod transit_listing;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use keswick_access::audit::test_recorder::CapturingAuditSink;
use keswick_access::authz::Authorizer;
use keswick_access::authz::policy_set::PolicySet;
use keswick_access::{AuthenticationError, Peer};
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::secret::Key256;
use keswick_base::tasks::published::Published;
use keswick_base::text::base64;
use keswick_crypto::api_key::ApiKey;
use keswick_crypto::signing_secret::unsalted_message_for;
use keswick_keys::cache::KeyCache;
use keswick_keys::gateway::KeystoreHandle;
use keswick_keystore::KeyStore;
use keswick_telemetry::console::Console;
use keswick_telemetry::error_log::ErrorLog;
use keswick_telemetry::metrics::Metrics;
use keswick_telemetry::process::Uptime;
use keswick_telemetry::traces::TracingState;
use tokio::runtime::Handle;

use crate::aws::sign_request;
use crate::{
    Api, AwsSettings, Body, BodyReceiver, Client, Context, DrainSignal, Headers, PortApis, Reply,
    ReplyBody, RequestHead, RouteSettingsTable, TokenIdentityCache, TransitSettings, drain_signal,
    measured_routes,
};

/// Returns the identity of the API key whose seed bytes all equal `number`.
fn identity(number: u8) -> Identity {
    ApiKey::from_seed(Key256::new([number; 32])).identity()
}

/// An API with one policy. Tests write that policy as `(client, allow rules, deny rules)`.
struct TestApi {
    api: Api,
    _recorder: CapturingAuditSink,
    _drain: DrainSignal,
}

impl TestApi {
    /// Creates an API on `store` with the admin `admin`. The policy of `client` has the rules
    /// `allow` and `deny`.
    fn new(
        store: Arc<dyn KeyStore>,
        aws: AwsSettings,
        admin: &Identity,
        (client, allow, deny): (&Identity, &[&str], &[&str]),
    ) -> Self {
        let rules = |rules: &[&str]| rules.iter().map(|&rule| rule.to_owned()).collect();
        let app = (
            "app".to_owned(),
            rules(allow),
            rules(deny),
            vec![client.clone()],
        );
        let policies = PolicySet::new(admin.clone(), Timestamp::ZERO, [app].into_iter());
        let authorizer = Authorizer::new(Published::new(policies.expect("policies")));

        let recorder = CapturingAuditSink::start(100);
        let gateway = KeystoreHandle::new(store, Handle::current());
        let uptime = Uptime::start();
        let console = Console::start("test", std::io::sink()).expect("a thread");
        let (drain, draining) = drain_signal();
        let transit = TransitSettings {
            kv_mounts: Vec::new(),
            mounts: vec!["transit".to_owned()],
            requires_certificate: false,
        };

        let api = Api::new(Context {
            authorizer,
            cache: KeyCache::new(gateway.clone()),
            gateway,
            cluster: None,
            share_collector: None,
            policies: None,
            audit: recorder.sink(),
            error_log: ErrorLog::new(console),
            metrics: Arc::new(Metrics::new(uptime, measured_routes())),
            traces: TracingState::default(),
            routes: Published::new(RouteSettingsTable::new(&[], Some(transit), aws)),
            uptime,
            draining,
            pulses: Vec::new(),
            config: Published::new(Default::default()),
            config_health: None,
            resources: Arc::default(),
            client_certificates: Arc::default(),
            reloader: crate::Reloader::WithoutFile,
            restarts: Default::default(),
            member_history: None,
        });
        Self {
            api,
            _recorder: recorder,
            _drain: drain,
        }
    }

    /// Sends a KES API request as `client`. Returns the status and the body of the response.
    async fn kes_request(&self, client: &Identity, path: &str, body: &str) -> (u16, String) {
        let peer = Peer {
            ip: None,
            identity: Ok(client.clone()),
        };
        let method = match path.split('/').nth(3) {
            Some("delete") => "DELETE",
            Some("describe" | "list") => "GET",
            _ => "PUT",
        };
        self.send(method, path, Vec::new(), &peer, body).await
    }

    /// Creates the key `name` as `client`.
    async fn create(&self, client: &Identity, name: &str) {
        let path = format!("/v1/key/create/{name}");
        let (status, text) = self.kes_request(client, &path, "").await;
        assert_eq!(status, 200, "{name}: {text}");
    }

    /// Computes an HMAC with the key `name` as `client`. Returns the status of the response.
    async fn hmac(&self, client: &Identity, name: &str) -> u16 {
        let path = format!("/v1/key/hmac/{name}");
        self.kes_request(client, &path, r#"{"message":"aGk="}"#)
            .await
            .0
    }

    /// Derives the AWS secret of `client` from the key named `clients_key`, sending the request as
    /// `caller`. Returns the HTTP status if the request fails.
    async fn aws_secret(
        &self,
        caller: &Identity,
        clients_key: &str,
        client: &str,
    ) -> Result<String, u16> {
        let message = base64::encode(unsalted_message_for(client).as_bytes());
        let path = format!("/v1/key/hmac/{clients_key}");
        let body = format!(r#"{{"message":"{message}"}}"#);
        let (status, text) = self.kes_request(caller, &path, &body).await;
        match status {
            200 => {
                let response: serde_json::Value = serde_json::from_str(&text).expect("JSON");
                Ok(response["hmac"].as_str().expect("a text").to_owned())
            }
            status => Err(status),
        }
    }

    /// Sends a request of the AWS KMS API that `client` has signed with `secret`.
    async fn aws(&self, client: &str, secret: &str, operation: &str, body: &str) -> (u16, String) {
        let headers = sign_request(client, secret, operation, body.as_bytes());
        let peer = Peer {
            ip: None,
            identity: Err(AuthenticationError::NoCertificate),
        };
        self.send("POST", "/", headers, &peer, body).await
    }

    async fn send(
        &self,
        method: &str,
        target: &str,
        headers: Vec<(&'static str, String)>,
        peer: &Peer,
        body: &str,
    ) -> (u16, String) {
        let (path, query) = match target.split_once('?') {
            Some((path, query)) => (path, Some(query)),
            None => (target, None),
        };
        let head = RequestHead {
            method,
            path,
            query,
            version: "2",
            body_bytes: None,
            traceparent: None,
            headers: &headers,
            authority: None,
            received: Instant::now(),
        };
        let client = Client {
            peer,
            peer_error: None,
            port: PortApis::ALL,
            last_token: &TokenIdentityCache::default(),
            certificates: &Vec::new,
        };
        let mut body = Bytes::copy_from_slice(body.as_bytes());
        status_and_body(self.api.respond(&head, &client, &mut body).await)
    }
}

impl Headers for Vec<(&'static str, String)> {
    fn values(&self, name: &str) -> [Option<&[u8]>; 2] {
        [Headers::last(self, name), None]
    }

    fn last(&self, name: &str) -> Option<&[u8]> {
        self.iter()
            .rfind(|(header_name, _)| *header_name == name)
            .map(|(_, value)| value.as_bytes())
    }
}

fn status_and_body(reply: Reply) -> (u16, String) {
    let text = match &reply.body {
        ReplyBody::Bytes(bytes) => String::from_utf8_lossy(bytes),
        ReplyBody::Empty | ReplyBody::Stream(_) => Cow::Borrowed(""),
    };
    (reply.status, text.into_owned())
}

impl BodyReceiver for Bytes {
    async fn receive(&mut self, _limit: usize, _timeout: std::time::Duration) -> Body {
        Body::Complete(std::mem::take(self))
    }

    fn reserve_response(&mut self, _bytes: usize) -> bool {
        true
    }
}
