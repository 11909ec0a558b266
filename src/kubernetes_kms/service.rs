//! gRPC service that the Kubernetes API server calls.

use std::collections::HashMap;
use std::future::Future;
use std::time::Duration;

use futures_util::stream::unfold;
use keswick_base::text::printable::escape_for_display;
use keswick_client::ClientError;
use parking_lot::Mutex;
use tokio::io::DuplexStream;
use tokio::net::UnixListener;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use crate::authority_filter::filtered;
use crate::proto::key_management_service_server::{
    KeyManagementService, KeyManagementServiceServer,
};
use crate::proto::{
    DecryptRequest, DecryptResponse, EncryptRequest, EncryptResponse, StatusRequest, StatusResponse,
};
use crate::provider::{Provider, ProviderError};
use crate::socket::Socket;

/// Version of the Kubernetes KMS API.
const VERSION: &str = "v2";

/// The only `healthz` value that Kubernetes treats as healthy.
const HEALTHY: &str = "ok";

/// Maximum number of concurrent calls per connection.
const CALLS_MAX: usize = 64;

/// Pause after a failed `accept`, because the cause may persist.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Callback that notifies the operator when a problem occurs or is resolved.
type ProblemReporter = Box<dyn Fn(&str) + Send + Sync>;

struct Service {
    provider: Provider,
    notify: ProblemReporter,
    /// Last key error reported to the operator. Empty if the key is usable.
    last_key_error: Mutex<String>,
    /// Last reported decryption failure.
    last_decryption_error: Mutex<String>,
}

/// Serves the Kubernetes KMS API on `socket` until `stop` completes. Calls `notify` with a message
/// for the operator when an error appears, changes or clears.
///
/// # Errors
///
/// The tonic error if the gRPC server fails.
pub async fn serve(
    provider: Provider,
    socket: &Socket,
    stop: impl Future<Output = ()>,
    notify: impl Fn(&str) + Send + Sync + 'static,
) -> Result<(), tonic::transport::Error> {
    let service = Service {
        provider,
        notify: Box::new(notify),
        last_key_error: Mutex::default(),
        last_decryption_error: Mutex::default(),
    };
    let connections = unfold(socket.listener(), |listener| async move {
        Some((accept(listener).await, listener))
    });

    Server::builder()
        .concurrency_limit_per_connection(CALLS_MAX)
        .serve_with_incoming_shutdown(KeyManagementServiceServer::new(service), connections, stop)
        .await
}

async fn accept(listener: &UnixListener) -> std::io::Result<DuplexStream> {
    loop {
        match listener.accept().await {
            Ok((connection, _)) => return Ok(filtered(connection)),
            Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
}

impl Service {
    /// Converts `result` into a gRPC response. Reports a new error to the operator, and also the
    /// provider's warning about a lost key version, if it has one.
    fn to_grpc_response<T>(&self, result: Result<T, ProviderError>) -> Result<Response<T>, Status> {
        if let Err(error) = &result {
            self.report_once(&self.last_key_error, error.to_string());
        }
        if let Some(warning) = self.provider.take_loss_warning() {
            (self.notify)(&warning);
        }

        result
            .map(Response::new)
            .map_err(|error| to_grpc_status(&error))
    }

    /// Notifies the operator that the key works again, if an error was reported before.
    fn report_recovery(&self) {
        let mut last_key_error = self.last_key_error.lock();
        if !last_key_error.is_empty() {
            last_key_error.clear();
            (self.notify)("the key can be used again");
        }
    }

    /// Reports `problem` to the operator, unless it equals `last_reported`.
    fn report_once(&self, last_reported: &Mutex<String>, problem: String) {
        let mut last_reported = last_reported.lock();
        if *last_reported != problem {
            (self.notify)(&problem);
            *last_reported = problem;
        }
    }
}

fn to_grpc_status(error: &ProviderError) -> Status {
    let text = error.to_string();
    match error {
        ProviderError::Client(ClientError::Api { status, .. }) => match status {
            400 => Status::invalid_argument(text),
            403 => Status::permission_denied(text),
            404 => Status::not_found(text),
            _ => Status::unavailable(text),
        },
        ProviderError::Wrong => Status::data_loss(text),
        _ => Status::unavailable(text),
    }
}

#[tonic::async_trait]
impl KeyManagementService for Service {
    /// Reports the provider's health. An unusable key yields a gRPC error, because the API server
    /// would keep writing if only `healthz` showed the failure.
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let result = self.provider.check().await;
        if result.is_ok() {
            self.report_recovery();
        }

        self.to_grpc_response(result.map(|key_id| StatusResponse {
            version: VERSION.to_owned(),
            healthz: HEALTHY.to_owned(),
            key_id,
        }))
    }

    async fn encrypt(
        &self,
        request: Request<EncryptRequest>,
    ) -> Result<Response<EncryptResponse>, Status> {
        let result = self.provider.encrypt(&request.get_ref().plaintext).await;
        self.to_grpc_response(result.map(|(ciphertext, key_id)| EncryptResponse {
            ciphertext: ciphertext.into(),
            key_id,
            annotations: HashMap::new(),
        }))
    }

    async fn decrypt(
        &self,
        request: Request<DecryptRequest>,
    ) -> Result<Response<DecryptResponse>, Status> {
        let request = request.get_ref();
        let decrypted = self.provider.decrypt(&request.ciphertext).await;
        // The failure may affect only one Secret, so don't report it as a problem with the key.
        let decrypted = decrypted.map_err(|error| {
            let problem = format!(
                "failed to decrypt with {}: {error}",
                escape_for_display(&request.key_id)
            );
            self.report_once(&self.last_decryption_error, problem);
            to_grpc_status(&error)
        })?;

        Ok(Response::new(DecryptResponse {
            plaintext: decrypted.expose().to_vec().into(),
        }))
    }
}
