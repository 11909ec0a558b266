//! Requests that each server must handle itself: the facts for a diagnosis, a reload, and a search
//! of its audit log.

use std::time::Duration;

use futures_util::future::join_all;
use keswick_diagnosis::SurveyFailure;
use keswick_resolver::Resolver;
use keswick_wire::audit_search::{AuditQuery, SearchPart};
use keswick_wire::diagnosis::{Survey, parse_survey};
use keswick_wire::go_json::to_go_json;
use keswick_wire::reload::{NOT_APPLIED_STATUS, ReloadReport, parse_reload_report};
use keswick_wire::routes::{self, DIAGNOSE};
use reqwest::Method;
use tokio::sync::watch;

use crate::LogStream;
use crate::endpoint::Endpoint;
use crate::error::ClientError;
use crate::explain::go_method;
use crate::transport::Call;
use crate::{Client, read};

/// Timeout for a server's response.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Timeout that applies if another server has responded. A server itself waits one second for the
/// other members.
const SHORT_TIMEOUT: Duration = Duration::from_millis(1600);

/// Size limit of a response, which may have the log lines and metrics of all members.
const SURVEY_BYTES_MAX: usize = 64 << 20;

/// Timeout for a reload. It exceeds the default timeout of the route.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(90);

/// Classifies the error of a request for a survey. Status 404 means that the server lacks the
/// route.
pub fn survey_failure(error: ClientError) -> SurveyFailure {
    let absence = error.absence_cause();
    match error {
        ClientError::Api { status: 404, .. } => SurveyFailure::Unsupported,
        ClientError::Api { message, .. } => SurveyFailure::Rejected(message),
        ClientError::Connection { cause, .. } => {
            SurveyFailure::Unreachable(absence.with_text(cause))
        }
        error => SurveyFailure::Unreachable(absence.with_text(error.to_string())),
    }
}

impl Client {
    /// Sends `POST /v1/reload` to all servers concurrently, without retries: after a reload, the
    /// client may no longer be the admin. Returns one result per server, in the configured order.
    pub async fn reload_all(&self) -> Vec<Result<ReloadReport, ClientError>> {
        let call = Call::new(Method::POST, routes::RELOAD).with_timeout(RELOAD_TIMEOUT);
        let requests = self.endpoints.iter().map(|endpoint| async {
            let mut response = self.attempt_with(&self.transport, endpoint, &call).await?;
            // A reload that was not applied has an error status, but its body is still a report.
            if response.status() != NOT_APPLIED_STATUS {
                response = response.into_success().await?;
            }

            let body = response.read(SURVEY_BYTES_MAX).await?;
            parse_reload_report(&body).map_err(|error| ClientError::from_json(&error, &body))
        });
        join_all(requests).await
    }

    /// Sends `GET /v1/diagnose` to all servers concurrently, without retries. With `with_files`,
    /// also requests the files of a support bundle, which requires the admin identity.
    ///
    /// Returns one result per server, in the configured order.
    pub async fn survey_all(&self, with_files: bool) -> Vec<Result<Survey, ClientError>> {
        let path = if with_files {
            routes::DIAGNOSE_BUNDLE
        } else {
            DIAGNOSE
        };

        self.prefetch_addresses().await;

        // Don't let one silent server delay the diagnosis. A server is late once `SHORT_TIMEOUT`
        // has passed and another server has sent its survey. A request for a bundle is never late.
        let has_survey = watch::Sender::new(false);
        let wait_until_late = async || {
            tokio::time::sleep(SHORT_TIMEOUT).await;
            // This can't fail, because the sender outlives the requests.
            let _ = has_survey.subscribe().wait_for(|has_any| *has_any).await;
        };

        let requests = self.endpoints.iter().map(|endpoint| async {
            let result = tokio::select! {
                biased;
                result = self.survey(endpoint, path) => result,
                () = wait_until_late(), if !with_files => Err(late_response(endpoint)),
            };
            has_survey.send_modify(|has_any| *has_any |= result.is_ok());
            result
        });
        join_all(requests).await
    }

    /// `GET /v1/diagnose`: returns the reports of one server and of the members that it reaches.
    pub async fn survey_any(&self) -> Result<Survey, ClientError> {
        self.get(DIAGNOSE, SURVEY_BYTES_MAX, parse_survey).await
    }

    /// Starts a search of the audit log of the configured server with this `index`. The caller must
    /// limit the time.
    pub async fn search_audit_log(
        &self,
        index: usize,
        query: &AuditQuery,
    ) -> Result<LogStream<SearchPart>, ClientError> {
        let mut call = Call::new(Method::POST, routes::LOG_SEARCH).with_body(to_go_json(query));
        call.timeout = None;
        let response = self
            .attempt_with(&self.transport, &self.endpoints[index], &call)
            .await?;
        response.into_success().await.map(LogStream::new)
    }

    async fn survey(&self, endpoint: &Endpoint, path: &str) -> Result<Survey, ClientError> {
        let call = Call::new(Method::GET, path).with_timeout(TIMEOUT);
        let response = self.attempt_with(&self.transport, endpoint, &call).await?;
        read(response, SURVEY_BYTES_MAX, parse_survey).await
    }
}

fn late_response(endpoint: &Endpoint) -> ClientError {
    let cause = format!("no response within {SHORT_TIMEOUT:?}");
    ClientError::timeout(
        go_method(&Method::GET),
        format!("{}{DIAGNOSE}", endpoint.text),
        Resolver::system().explain(&endpoint.dialed_host, cause),
    )
}
