//! A fake Secrets Manager for tests. Implements the four operations that the keystore uses and
//! verifies every signature.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hmac::{Hmac, KeyInit as _, Mac as _};
use keswick_base::secret::SecretString;
use keswick_test_services::limits::{Delay, Quota};
use keswick_test_services::server::{FakeRequest, FakeResponse, FakeServer};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{AwsSettings, AwsStore, StaticCredentials};

pub(super) const ACCESS: &str = "AKIDEXAMPLE";
pub(super) const SECRET: &str = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";
pub(super) const REGION: &str = "eu-central-1";

/// State of the fake service.
#[derive(Default)]
pub(super) struct State {
    /// `GetSecretValue` responses by secret name.
    pub(super) secrets: BTreeMap<String, Value>,
    /// Names of secrets that are scheduled for deletion.
    pub(super) scheduled: Vec<String>,
    /// Secret names to omit from listings. Real listings can lag by up to five minutes.
    pub(super) unlisted: Vec<&'static str>,
    /// Number of upcoming reads that miss an existing secret, as if another node had just created
    /// it.
    pub(super) missed_reads: usize,
    /// Size in bytes of the metadata that listings include for each secret.
    pub(super) listed_bytes: usize,
    /// Number of upcoming requests for a deleted secret that fail because its deletion is still in
    /// progress.
    pub(super) slow_deletions: usize,
    /// Operations that are denied for lack of a permission.
    pub(super) forbidden: Vec<&'static str>,
    /// Bodies of the `CreateSecret` requests received so far.
    pub(super) creates: Vec<Value>,
    /// Session token that requests must carry, if any.
    pub(super) session_token: Option<&'static str>,
    /// Quota for `CreateSecret`.
    create_quota: Quota,
    /// Quota for `GetSecretValue`.
    read_quota: Quota,
    /// Time until listings show a new secret.
    listing_lag: Delay,
    /// Names of all secrets that `DeleteSecret` has been called for.
    deleted: Vec<String>,
}

/// A running fake Secrets Manager.
pub(super) struct FakeAws {
    pub(super) server: FakeServer,
    state: Arc<Mutex<State>>,
}

impl FakeAws {
    pub(super) fn start() -> Self {
        let state = Arc::new(Mutex::new(State::default()));
        let shared = Arc::clone(&state);
        let server = FakeServer::start(move |request| shared.lock().handle_request(request));
        Self { server, state }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn settings(&self) -> AwsSettings {
        let secret = |text: &str| SecretString::new(text.to_owned());
        AwsSettings {
            endpoint: self.server.url(),
            region: REGION.to_owned(),
            kms_key: String::new(),
            credentials: Some(StaticCredentials {
                access_key: secret(ACCESS),
                secret_key: secret(SECRET),
                session_token: secret(""),
            }),
            ca: None,
            startup_timeout: Duration::ZERO,
        }
    }

    /// Opens a keystore on this fake service, with the delay before rereading a missing key
    /// disabled.
    pub(super) async fn open(&self) -> AwsStore {
        let mut store = AwsStore::open(self.settings())
            .await
            .unwrap_or_else(|error| panic!("{error}"));
        store.reread_delay = Duration::ZERO;
        store
    }
}

/// Returns a predicate that matches requests for `operation`.
pub(super) fn is_for(operation: &'static str) -> impl Fn(&FakeRequest) -> bool + Send + Sync {
    move |request| {
        let target = request.header("x-amz-target").unwrap_or_default();
        target == format!("secretsmanager.{operation}")
    }
}

/// Builds an error response of the service.
pub(super) fn error(status: u16, code: &str, message: &str) -> FakeResponse {
    FakeResponse::json(status, &json!({ "__type": code, "Message": message }))
}

impl State {
    /// Applies the quotas per second of
    /// <https://docs.aws.amazon.com/secretsmanager/latest/userguide/reference_limits.html> for
    /// creating and reading secrets, and delays the listing of new secrets by `listing_lag`.
    pub(super) fn apply_limits(&mut self, listing_lag: Duration) {
        self.create_quota = Quota::new(50, 1);
        self.read_quota = Quota::new(10_000, 1);
        self.listing_lag = Delay::new(listing_lag);
    }

    fn handle_request(&mut self, request: &FakeRequest) -> FakeResponse {
        let Some(target) = request.header("x-amz-target") else {
            return FakeResponse::empty(404);
        };
        if !request.has_content_type("application/x-amz-json-1.1") {
            return FakeResponse::empty(404);
        }

        if request.header("x-amz-security-token") != self.session_token {
            return error(
                400,
                "UnrecognizedClientException",
                "The security token is invalid",
            );
        }
        if let Err(refusal) = check_signature(request) {
            return refusal;
        }

        let operation = target.trim_start_matches("secretsmanager.");
        if self.forbidden.contains(&operation) {
            let message = format!("User is not authorized to perform: secretsmanager:{operation}");
            return error(400, "AccessDeniedException", &message);
        }
        let quota_result = match operation {
            "CreateSecret" => self.create_quota.take(),
            "GetSecretValue" => self.read_quota.take(),
            _ => Ok(()),
        };
        if quota_result.is_err() {
            return error(400, "ThrottlingException", "Rate exceeded");
        }

        let body = request.json();
        match operation {
            "CreateSecret" => self.create(&body),
            "GetSecretValue" => self.get(body["SecretId"].as_str().unwrap_or_default()),
            "DeleteSecret" => self.delete(&body),
            "ListSecrets" => self.list(&body),
            _ => error(400, "UnknownOperationException", ""),
        }
    }

    fn create(&mut self, body: &Value) -> FakeResponse {
        self.creates.push(body.clone());
        let name = body["Name"].as_str().unwrap_or_default().to_owned();
        let message = "You can't create this secret because a secret with this name is already \
                    scheduled for deletion.";
        if let Some(refusal) = self.being_deleted_response(&name, message) {
            return refusal;
        }
        let token = &body["ClientRequestToken"];
        assert!(token.as_str().is_some_and(|token| token.len() == 32));
        match self.secrets.get(&name) {
            // This is a retry of the request that created the secret.
            Some(secret) if secret["VersionId"] == *token => {}
            Some(_) => {
                let message =
                    format!("The operation failed because the secret {name} already exists.");
                return error(400, "ResourceExistsException", &message);
            }
            None => {
                let mut secret = json!({ "Name": name, "VersionId": token });
                for content in ["SecretString", "SecretBinary"] {
                    if let Some(value) = body.get(content) {
                        secret[content] = value.clone();
                    }
                }
                self.listing_lag.begin(&name);
                self.secrets.insert(name.clone(), secret);
            }
        }
        FakeResponse::json(200, &json!({ "Name": name, "VersionId": token }))
    }

    /// Returns an error response if the named secret is being deleted. AWS uses two messages for
    /// this, so the fake alternates between `message` and the other one.
    fn being_deleted_response(&mut self, name: &str, message: &str) -> Option<FakeResponse> {
        let contains_name = |names: &[String]| names.iter().any(|other| other == name);
        let is_in_progress = contains_name(&self.deleted) && self.slow_deletions > 0;
        if is_in_progress {
            self.slow_deletions -= 1;
        } else if !contains_name(&self.scheduled) {
            return None;
        }

        let message = match self.slow_deletions % 2 {
            0 => message,
            _ => "You can't perform this operation on the secret because it was deleted.",
        };
        Some(error(400, "InvalidRequestException", message))
    }

    fn get(&mut self, name: &str) -> FakeResponse {
        let message = "You can't perform this operation on the secret because it was marked for \
                    deletion.";
        if let Some(refusal) = self.being_deleted_response(name, message) {
            return refusal;
        }
        let misses_secret = self.missed_reads > 0;
        self.missed_reads = self.missed_reads.saturating_sub(1);
        match self.secrets.get(name) {
            Some(secret) if !misses_secret => FakeResponse::json(200, secret),
            _ => error(
                400,
                "ResourceNotFoundException",
                "Secrets Manager can't find the specified secret.",
            ),
        }
    }

    fn delete(&mut self, body: &Value) -> FakeResponse {
        assert_eq!(body["ForceDeleteWithoutRecovery"], true);
        let name = body["SecretId"].as_str().unwrap_or_default().to_owned();
        self.secrets.remove(&name);
        let response = FakeResponse::json(200, &json!({ "Name": name, "DeletionDate": 1.7e9 }));
        self.deleted.push(name);
        response
    }

    /// Lists secrets. The first page is always empty, because AWS may return empty pages before the
    /// last one.
    fn list(&self, body: &Value) -> FakeResponse {
        let Some(page_token) = body["NextToken"].as_str() else {
            return FakeResponse::json(200, &json!({ "SecretList": [], "NextToken": "0" }));
        };
        let start: usize = page_token.parse().expect("a page token");
        let count = body["MaxResults"]
            .as_u64()
            .map_or(100, |max_results| max_results.min(100));
        let count = usize::try_from(count).expect("small");

        let is_listed = |name: &&String| {
            !self.unlisted.contains(&name.as_str()) && !self.listing_lag.is_pending(name)
        };
        let mut all_names: BTreeSet<&String> = self.secrets.keys().collect();
        if self.slow_deletions > 0 {
            // A secret is listed until its deletion has finished.
            all_names.extend(&self.deleted);
        }
        let listed: Vec<&String> = all_names.into_iter().filter(is_listed).collect();

        let names: Vec<&String> = listed.iter().copied().skip(start).take(count).collect();
        let description = "x".repeat(self.listed_bytes);
        let entries: Vec<Value> = names
            .iter()
            .map(|name| json!({ "Name": name, "Description": description }))
            .collect();
        let mut page = json!({ "SecretList": entries });
        if start + names.len() < listed.len() {
            page["NextToken"] = json!((start + names.len()).to_string());
        }
        FakeResponse::json(200, &page)
    }
}

/// Verifies a request's signature by recomputing it according to the AWS documentation.
fn check_signature(request: &FakeRequest) -> Result<(), FakeResponse> {
    let refused = |code: &str| error(403, code, "the request signature does not match");
    let authorization = request.header("authorization").unwrap_or_default();
    let field = |name: &str| {
        let start = authorization.find(&format!("{name}="))? + name.len() + 1;
        authorization[start..].split(',').next()
    };
    let (Some(scope), Some(signed), Some(signature)) = (
        field("Credential"),
        field("SignedHeaders"),
        field("Signature"),
    ) else {
        return Err(refused("MissingAuthenticationTokenException"));
    };
    let Some(scope) = scope.strip_prefix(&format!("{ACCESS}/")) else {
        return Err(refused("UnrecognizedClientException"));
    };

    // Build the canonical request, and from it the string to sign.
    let headers: String = signed
        .split(';')
        .map(|name| format!("{name}:{}\n", request.header(name).unwrap_or_default()))
        .collect();
    let body = hex::encode(Sha256::digest(&request.body));
    let canonical = format!("{}\n/\n\n{headers}\n{signed}\n{body}", request.method);
    let date = request.header("x-amz-date").unwrap_or_default();
    let digest = hex::encode(Sha256::digest(canonical.as_bytes()));
    let to_sign = format!("AWS4-HMAC-SHA256\n{date}\n{scope}\n{digest}");

    // Derive the signing key from the parts of the scope. The date starts with `YYYYMMDD`.
    let day = &date[..8];
    let parts = [day, REGION, "secretsmanager", "aws4_request"];
    let key = parts
        .iter()
        .fold(format!("AWS4{SECRET}").into_bytes(), |key, part| {
            mac(&key, part)
        });

    if hex::encode(mac(&key, &to_sign)) == signature
        && scope == parts.join("/")
        && request.signs_aws_headers()
    {
        Ok(())
    } else {
        Err(refused("InvalidSignatureException"))
    }
}

fn mac(key: &[u8], text: &str) -> Vec<u8> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("any length");
    mac.update(text.as_bytes());
    mac.finalize().into_bytes().to_vec()
}
