//! The calls of the API server.

use std::collections::HashMap;
use std::future::Future;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures_util::stream::unfold;
use tokio::net::{UnixListener, UnixStream};
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use super::proto::key_management_service_server::{
    KeyManagementService, KeyManagementServiceServer,
};
use super::proto::{
    DecryptRequest, DecryptResponse, EncryptRequest, EncryptResponse, StatusRequest, StatusResponse,
};
use super::provider::{Provider, ProviderError};
use super::socket::Socket;
use crate::base::printable::shown;
use crate::client::ClientError;

/// Of the interface.
const VERSION: &str = "v2";

/// The only good state of health.
const HEALTHY: &str = "ok";

/// Calls that one API server makes at the same time.
const CALLS_MAX: usize = 64;

/// After a connection that cannot be accepted: the reason may last.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Hears what goes wrong, and that it is over.
type Tell = Box<dyn Fn(&str) + Send + Sync>;

struct Service {
    provider: Provider,
    tell: Tell,
    /// What was told last of the key; empty if it can be used.
    told: Mutex<String>,
    /// What was told last of ciphertexts.
    refused: Mutex<String>,
}

/// Serves API servers at `socket` until `stop` is done. `tell` hears of problems when they begin, change and end.
///
/// # Errors
///
/// The library's, if it cannot go on.
pub async fn serve(
    provider: Provider,
    socket: &Socket,
    stop: impl Future<Output = ()>,
    tell: impl Fn(&str) + Send + Sync + 'static,
) -> Result<(), tonic::transport::Error> {
    let service = Service {
        provider,
        tell: Box::new(tell),
        told: Mutex::default(),
        refused: Mutex::default(),
    };
    let connections = unfold(socket.listener(), |listener| async move {
        Some((accept(listener).await, listener))
    });
    Server::builder()
        .concurrency_limit_per_connection(CALLS_MAX)
        .serve_with_incoming_shutdown(KeyManagementServiceServer::new(service), connections, stop)
        .await
}

async fn accept(listener: &UnixListener) -> std::io::Result<UnixStream> {
    loop {
        match listener.accept().await {
            Ok((connection, _)) => return Ok(connection),
            Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
}

impl Service {
    /// `result` for the API server. Whoever looks after this process hears of a problem as well, and of its end when a check
    /// has shown it.
    fn answer<T>(
        &self,
        result: Result<T, ProviderError>,
        is_check: bool,
    ) -> Result<Response<T>, Status> {
        match &result {
            Err(error) => self.tell_once(&self.told, error.to_string()),
            Ok(_) if is_check => {
                let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
                if !std::mem::take(&mut *told).is_empty() {
                    (self.tell)("the key can be used again");
                }
            }
            Ok(_) => {}
        }
        result.map(Response::new).map_err(|error| status(&error))
    }

    fn tell_once(&self, told: &Mutex<String>, problem: String) {
        let mut told = told.lock().unwrap_or_else(PoisonError::into_inner);
        if *told != problem {
            (self.tell)(&problem);
            *told = problem;
        }
    }
}

fn status(error: &ProviderError) -> Status {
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
    /// A state other than `ok` would have the API server go on writing, so a key that cannot be used is an error.
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let checked = self.provider.check().await;
        self.answer(
            checked.map(|key_id| StatusResponse {
                version: VERSION.to_owned(),
                healthz: HEALTHY.to_owned(),
                key_id,
            }),
            true,
        )
    }

    async fn encrypt(
        &self,
        request: Request<EncryptRequest>,
    ) -> Result<Response<EncryptResponse>, Status> {
        let encrypted = self.provider.encrypt(&request.get_ref().plaintext).await;
        self.answer(
            encrypted.map(|(ciphertext, key_id)| EncryptResponse {
                ciphertext: ciphertext.into(),
                key_id,
                annotations: HashMap::new(),
            }),
            false,
        )
    }

    async fn decrypt(
        &self,
        request: Request<DecryptRequest>,
    ) -> Result<Response<DecryptResponse>, Status> {
        let request = request.get_ref();
        let decrypted = self.provider.decrypt(&request.ciphertext).await;
        // It may be one Secret of many.
        let decrypted = decrypted.map_err(|error| {
            let problem = format!("failed to decrypt with {}: {error}", shown(&request.key_id));
            self.tell_once(&self.refused, problem);
            status(&error)
        })?;
        Ok(Response::new(DecryptResponse {
            plaintext: decrypted.expose().to_vec().into(),
        }))
    }
}
