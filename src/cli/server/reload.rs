//! Reloads the configuration of a running server after SIGHUP or a request to `/v1/reload`, one
//! reload at a time.

use std::future::pending;
use std::path::Path;

use keswick_api::{ReloadCaller, ReloadRequests, Reloader};
use keswick_base::os::signals::Signal;
use keswick_base::tasks::task;
use keswick_base::text::redaction::redact_keys;
use keswick_node::{AppliedReload, Node, NodeError, PreparedConfig, ReloadOutcome};
use keswick_providers::rejected_credentials;
use keswick_wire::reload::{ReloadReport, ReloadResult};
use tokio::runtime::Handle;

use super::banner::Banner;
use super::console::OutputStreams;
use super::signals::listen_for_reload;

/// The events that start a reload.
pub(super) struct ReloadTriggers {
    /// SIGHUP and the requests of the API. `None` for a development server, which exits on SIGHUP.
    sources: Option<(Signal, ReloadRequests)>,
    /// Whether SIGHUP has arrived during startup.
    has_postponed_signal: bool,
}

impl ReloadTriggers {
    /// Installs the signal handler. Also returns the [`Reloader`] through which the API requests
    /// reloads.
    pub(super) fn listen(is_development: bool) -> Result<(Reloader, Self), NodeError> {
        let (reloader, sources) = if is_development {
            (Reloader::WithoutFile, None)
        } else {
            let (reloader, requests) = Reloader::channel();
            (reloader, Some((listen_for_reload()?, requests)))
        };

        Ok((
            reloader,
            Self {
                sources,
                has_postponed_signal: false,
            },
        ))
    }

    /// Waits for SIGHUP during startup, and postpones its reload until [`Self::serve`] runs. Never
    /// completes for a development server.
    ///
    /// The server avoids repeating a login with credentials that a service, such as the keystore,
    /// has rejected. The signal lifts that block immediately, because the startup may be waiting
    /// for such a login.
    pub(super) async fn postpone_signal(&mut self) {
        let Some((hangup, _)) = &mut self.sources else {
            return pending().await;
        };
        hangup.recv().await;
        rejected_credentials::forget_logins();
        self.has_postponed_signal = true;
    }

    /// Reloads the file `config` after each trigger, and never completes. Does nothing for a
    /// development server. Dropping the future fails the waiting requests.
    pub(super) async fn serve(
        self,
        node: &Node,
        config: Option<&Path>,
        banner: &mut Banner,
        consoles: &OutputStreams,
    ) -> ! {
        const SIGNAL: &str = "SIGHUP signal";

        let (Some((mut hangup, mut requests)), Some(path)) = (self.sources, config) else {
            pending::<!>().await
        };
        if self.has_postponed_signal {
            reload(node, path, SIGNAL, &[], banner, consoles).await;
        }

        loop {
            // Take all queued requests at once. One reload serves them all, because it reads the
            // files after they have arrived.
            let mut waiting_requests = Vec::new();
            let limit = requests.max_capacity();
            let trigger = tokio::select! {
                () = hangup.recv() => SIGNAL,
                // The number of received requests is 0 only if the channel is closed.
                1.. = requests.recv_many(&mut waiting_requests, limit) => "API request",
            };

            // Allow logins with credentials that a service has rejected before, because the
            // operator may have fixed the cause.
            rejected_credentials::forget_logins();
            let callers = waiting_requests
                .iter()
                .map(|request| &request.caller)
                .collect::<Vec<_>>();
            let report = reload(node, path, trigger, &callers, banner, consoles).await;
            for request in waiting_requests {
                // Ignore the error: the request was cancelled.
                let _ = request.reply.send(report.clone());
            }
        }
    }
}

/// Reloads the configuration at `path`, and prints the outcome to the consoles. `trigger` names the
/// cause of the reload, and `callers` are the admins that have requested it.
async fn reload(
    node: &Node,
    path: &Path,
    trigger: &str,
    callers: &[&ReloadCaller],
    banner: &mut Banner,
    consoles: &OutputStreams,
) -> ReloadReport {
    const NOT_UPDATED: &str = "Failed to update server configuration";
    let record_failure = |summary: &str, error: &NodeError| {
        node.record_reload(ReloadOutcome::Failed);
        // The error log doesn't get `error`, which may quote the configuration.
        tracing::error!("the reload has failed; the server's standard error has the reason");
        consoles.print_stderr(&format!("{summary}: {error}\n"));
    };
    // Records a failure that has left the configuration unchanged, and returns its report.
    let fail = |summary: &str, error: &NodeError| {
        record_failure(summary, error);
        ReloadReport::failed(error.without_secrets())
    };

    consoles.print_stderr(&format!("{trigger} received. Reloading configuration...\n"));
    let path = path.to_owned();
    let settings = node.applied_settings();
    let load = async move || PreparedConfig::load(&path, &settings).await;
    let prepared = match prepare_off_thread(load).await {
        Ok(prepared) => prepared,
        Err(error) => return fail("Failed to reload server config", &error),
    };

    let mut new_banner = banner.clone();
    new_banner.fill(&prepared);

    // Refuse a configuration that would lock out an admin who has requested the reload.
    let is_admin_replaced = new_banner.admin != banner.admin;
    for caller in callers {
        // If the file names another admin identity, the former admin is meant to lose its access.
        if is_admin_replaced && caller.identity.as_str() == banner.admin.as_str() {
            continue;
        }
        if let Err(error) = node.check_admin_keeps_access(&prepared, &caller.certificates) {
            return fail(NOT_UPDATED, &error);
        }
    }

    let applied_reload = match node.reload(prepared).await {
        Ok(applied_reload) => applied_reload,
        Err(error) => return fail(NOT_UPDATED, &error),
    };

    let mut report = report_of(&applied_reload);
    if is_admin_replaced {
        let admin = new_banner.admin_text();
        report
            .warnings
            .push(format!("the admin identity is now {admin}"));
        // Record the new admin now, because it is in effect even if the keystore has failed and the
        // function returns early. The next reload compares its admin with this value.
        banner.admin.clone_from(&new_banner.admin);
    }

    if let Some(error) = &applied_reload.keystore_error {
        // The reload counts as failed, but `report` says that the other settings were applied.
        record_failure(NOT_UPDATED, error);
        return report;
    }

    node.record_reload(ReloadOutcome::Succeeded);
    *banner = new_banner;
    banner.print(consoles);
    consoles.print(&format!(
        "=> Reloading configuration after {trigger} completed.\n"
    ));
    report
}

/// Builds the response to a reload. The API handler adds the fields that identify the server.
fn report_of(applied: &AppliedReload) -> ReloadReport {
    let (result, message) = match &applied.keystore_error {
        Some(error) => (ReloadResult::Partial, error.without_secrets()),
        None if applied.needs_restart.is_empty() => (ReloadResult::Applied, String::new()),
        None => (
            ReloadResult::Partial,
            "some changes need a restart; all other settings are applied".to_owned(),
        ),
    };

    ReloadReport {
        result,
        message,
        needs_restart: applied
            .needs_restart
            .iter()
            .copied()
            .map(str::to_owned)
            .collect(),
        warnings: applied
            .warnings
            .iter()
            .map(|warning| redact_keys(warning).into_owned())
            .collect(),
        ..ReloadReport::default()
    }
}

/// Runs `load` on a blocking thread, so that a hanging file read delays neither requests nor a
/// shutdown. If that thread panics or is cancelled, the error is `ActorUnresponsive`.
pub(super) async fn prepare_off_thread(
    load: impl AsyncFnOnce() -> Result<PreparedConfig, NodeError> + Send + 'static,
) -> Result<PreparedConfig, NodeError> {
    let runtime = Handle::current();
    task::spawn_blocking(move || runtime.block_on(load()))
        .await
        .unwrap_or(Err(NodeError::ActorUnresponsive("configuration")))
}
