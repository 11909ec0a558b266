//! Lets the AWS SDK's credentials provider chain use the keystores' HTTP client, so that the
//! program doesn't need a second HTTP stack.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use aws_smithy_runtime_api::client::http::{
    HttpClient as SdkHttpClient, HttpConnector, HttpConnectorFuture, HttpConnectorSettings,
    SharedHttpConnector,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use aws_smithy_runtime_api::client::runtime_components::RuntimeComponents;
use aws_smithy_types::body::SdkBody;
use bytes::Bytes;
use keswick_base::limits::{REMOTE_ATTEMPT_TIMEOUT, REMOTE_CONNECT_TIMEOUT};
use keswick_http_client::{ClientSettings, HttpClient, RemoteError, RemoteResponse, Request};
use reqwest::Url;
use zeroize::Zeroizing;

/// HTTP client for the AWS credentials provider chain.
#[derive(Clone, Debug, Default)]
pub(super) struct CredentialsHttp {
    /// Status or error of the latest request, or `None` before the first one. The errors of the
    /// chain don't reveal either.
    pub(super) last_result: Arc<ArcSwapOption<Result<u16, RemoteError>>>,
}

impl SdkHttpClient for CredentialsHttp {
    fn http_connector(
        &self,
        settings: &HttpConnectorSettings,
        _components: &RuntimeComponents,
    ) -> SharedHttpConnector {
        SharedHttpConnector::new(Connector {
            connect_timeout: settings.connect_timeout(),
            read_timeout: settings.read_timeout(),
            client: self.clone(),
        })
    }
}

/// Sends each request over a new connection. That is enough because credentials are only looked up
/// a few times a day.
#[derive(Clone, Debug)]
struct Connector {
    client: CredentialsHttp,
    connect_timeout: Option<Duration>,
    read_timeout: Option<Duration>,
}

impl HttpConnector for Connector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let connector = self.clone();
        HttpConnectorFuture::new(async move {
            let result = connector.exchange(request).await;
            let status = result.as_ref().map(|response| response.status().as_u16());
            connector
                .client
                .last_result
                .store(Some(Arc::new(status.map_err(Clone::clone))));

            result.map_err(|error| match error {
                RemoteError::TimedOut { .. } => ConnectorError::timeout(error.into()),
                error if error.is_transport_error() => ConnectorError::io(error.into()),
                error => ConnectorError::other(error.into(), None),
            })
        })
    }
}

impl Connector {
    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, RemoteError> {
        let request = request.try_into_http1x().map_err(unusable)?;
        let url = Url::parse(&request.uri().to_string()).map_err(unusable)?;

        let connect_timeout = self.connect_timeout.unwrap_or(REMOTE_CONNECT_TIMEOUT);
        let timeout = match self.read_timeout {
            Some(read_timeout) => connect_timeout + read_timeout,
            None => REMOTE_ATTEMPT_TIMEOUT,
        };

        let client = HttpClient::new(ClientSettings {
            uses_proxy: !is_metadata_service(&url),
            connect_timeout,
            attempt_timeout: timeout,
            request_timeout: timeout,
            ..ClientSettings::new("aws", vec![origin(&url)?])
        })
        .map_err(unusable)?;

        // With a single address, `probe_addresses` sends the request once, without retries. The SDK
        // interprets the status itself.
        let accept_any_response = |_: &RemoteResponse| true;
        let response = client
            .probe_addresses(&convert_sdk_request(request)?, accept_any_response)
            .await?;

        let mut builder = http::Response::builder().status(response.status);
        if let Some(headers) = builder.headers_mut() {
            *headers = response.headers;
        }
        let body = SdkBody::from(Bytes::from_owner(response.body));
        let http_response = builder.body(body).map_err(unusable)?;
        HttpResponse::try_from(http_response).map_err(unusable)
    }
}

fn convert_sdk_request(request: http::Request<SdkBody>) -> Result<Request, RemoteError> {
    let (head, body) = request.into_parts();
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    let mut converted = Request::new(head.method, path);
    for (name, value) in &head.headers {
        // Treat every header as secret, because headers can contain tokens.
        converted = converted.secret_header(name.clone(), value.to_str().map_err(unusable)?)?;
    }

    let body = body.bytes().unwrap_or_default();
    Ok(if body.is_empty() {
        converted
    } else {
        converted.body(Zeroizing::new(body.to_vec()))
    })
}

/// Returns `url` without path and query.
fn origin(url: &Url) -> Result<Url, RemoteError> {
    url.join("/").map_err(unusable)
}

/// Returns whether `url` points to an instance or container metadata service, which can't be
/// reached through a proxy.
fn is_metadata_service(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    match host.trim_matches(['[', ']']).parse() {
        Ok(IpAddr::V4(address)) => address.is_link_local(),
        Ok(IpAddr::V6(address)) => address.is_unique_local(),
        Err(_) => false,
    }
}

fn unusable(error: impl ToString) -> RemoteError {
    RemoteError::Unusable(error.to_string())
}

#[cfg(test)]
mod tests {
    use aws_config::imds;
    use aws_config::imds::credentials::ImdsCredentialsProvider;
    use aws_config::provider_config::ProviderConfig;
    use aws_credential_types::provider::ProvideCredentials as _;
    use keswick_test_services::server::{FakeRequest, FakeResponse, FakeServer};
    use serde_json::json;

    use super::*;

    const TOKEN: &str = "x-aws-ec2-metadata-token";

    /// Metadata service of an EC2 instance with the role `storage`.
    fn instance_metadata_service(request: &FakeRequest) -> FakeResponse {
        let text = |text: &str| FakeResponse {
            body: text.as_bytes().to_vec(),
            ..FakeResponse::empty(200)
        };
        let roles = "/latest/meta-data/iam/security-credentials";
        match (&*request.method, request.path.trim_end_matches('/')) {
            ("PUT", "/latest/api/token") => {
                text("a-token").header("x-aws-ec2-metadata-token-ttl-seconds", "21600")
            }
            ("GET", _) if request.header(TOKEN) != Some("a-token") => FakeResponse::empty(401),
            ("GET", path) if path == roles => text("storage"),
            ("GET", path) if path == format!("{roles}/storage") => FakeResponse::json(
                200,
                &json!({
                    "Code": "Success", "Type": "AWS-HMAC", "LastUpdated": "2026-01-01T00:00:00Z",
                    "AccessKeyId": "AKID", "SecretAccessKey": "secret", "Token": "session",
                    "Expiration": "2126-01-01T00:00:00Z",
                }),
            ),
            _ => FakeResponse::empty(404),
        }
    }

    #[tokio::test]
    async fn the_sdk_gets_the_credentials_of_an_instance() {
        let server = FakeServer::start(instance_metadata_service);
        let config = ProviderConfig::default().with_http_client(CredentialsHttp::default());
        let client = imds::Client::builder()
            .configure(&config)
            .endpoint(server.url())
            .expect("an endpoint")
            .build();
        let provider = ImdsCredentialsProvider::builder()
            .configure(&config)
            .imds_client(client)
            .build();
        let credentials = provider.provide_credentials().await.expect("credentials");
        assert_eq!(credentials.access_key_id(), "AKID");
        assert_eq!(credentials.session_token(), Some("session"));
    }

    #[test]
    fn metadata_services_are_reached_without_a_proxy() {
        let cases = [
            ("http://169.254.169.254/latest", true),
            ("http://169.254.170.23/v1/credentials", true),
            ("http://[fd00:ec2::254]/latest", true),
            ("https://sts.eu-central-1.amazonaws.com/", false),
            ("http://10.0.0.1/", false),
        ];
        for (url, is_metadata) in cases {
            let url = Url::parse(url).expect("a URL");
            assert_eq!(is_metadata_service(&url), is_metadata, "{url}");
        }
    }
}
