//! Translates the errors of the client for a diagnosis, which performs no I/O itself.

use keswick_client::ClientError;
use keswick_diagnosis::SurveyFailure;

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
