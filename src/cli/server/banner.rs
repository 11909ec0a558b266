//! The banner that a server prints after its start and after a reload.

use std::net::{IpAddr, SocketAddr};

use keswick_base::identity::Identity;
use keswick_crypto::api_key::ApiKey;
use keswick_node::{EnabledProtections, NodeError, PreparedConfig, local_addresses};
use keswick_telemetry::slog::Severity;

use super::console::OutputStreams;
use crate::terminal::output::{ColorSupport, Output, Style};
use crate::version;

/// Formats the addresses at which a server that listens on `address` can be reached. Their port is
/// taken from `text`, which is the listen address as the user has written it.
pub(super) fn banner_addresses(text: &str, address: SocketAddr) -> Result<Vec<String>, NodeError> {
    let port = text.rsplit_once(':').map_or("", |(_, port)| port);
    let with_port = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => format!("{ip}:{port}"),
        IpAddr::V6(ip) => format!("[{ip}]:{port}"),
    };
    Ok(local_addresses(address)?
        .into_iter()
        .map(with_port)
        .collect())
}

/// Startup banner, which a server prints when it is ready. The line of a field that is `None` is
/// left out.
#[derive(Clone, Default)]
pub(super) struct Banner {
    /// Description of the keystore.
    store: String,
    pub(super) addresses: Vec<String>,
    /// Identity of the admin, as it is configured.
    pub(super) admin: String,
    /// API key of the admin. Only a development server, which generates the key, shows it.
    pub(super) api_key: Option<ApiKey>,
    error_severity: Option<Severity>,
    audit_severity: Option<Severity>,
    pub(super) has_audit_log: Option<bool>,
    has_snapshots: Option<bool>,
    pub(super) hardening: Option<EnabledProtections>,
    /// Whether this is a development server that listens on all network interfaces.
    pub(super) is_exposed_development_server: bool,
}

impl Banner {
    pub(super) fn new(hardening: EnabledProtections) -> Self {
        Self {
            hardening: Some(hardening),
            ..Self::default()
        }
    }

    /// Sets the fields that come from the configuration, and so can change with a reload.
    pub(super) fn fill(&mut self, prepared: &PreparedConfig) {
        self.store = prepared.store_description().to_string();
        self.admin.clone_from(&prepared.admin);
        self.error_severity = Some(prepared.error_levels.default);
        self.audit_severity = Some(prepared.audit_severity);
        self.has_audit_log = Some(prepared.has_audit_log());
        self.has_snapshots = prepared.has_snapshots;
    }

    pub(super) fn print(&self, consoles: &OutputStreams) {
        consoles.print(&self.to_text(&Output::detect()));
    }

    fn to_text(&self, output: &Output) -> String {
        let sections = [
            Self::version_section(output),
            self.address_section(output),
            self.settings_section(output),
        ];
        sections.join("\n") + "\n=> Server is up and running...\n\n"
    }

    fn version_section(output: &Output) -> String {
        let mut text = String::new();
        for [label, value, remark] in version::rows() {
            let value = format!("{value:<23} {}", output.paint(Style::FAINT, &remark));
            text.push_str(&format_line(output, &label, value.trim_end()));
        }
        text
    }

    /// Formats the keystore and the addresses of the API.
    fn address_section(&self, output: &Output) -> String {
        let mut text = format_line(output, "KMS", &self.store);
        for (index, address) in self.addresses.iter().enumerate() {
            let label = if index == 0 { "API" } else { "" };
            text.push_str(&format_line(output, label, &format!("· https://{address}")));
        }
        text
    }

    fn settings_section(&self, output: &Output) -> String {
        let mut text = String::new();
        let mut line = |label: &str, value: String| {
            text.push_str(&format_line(output, label, &value));
        };

        if let Some(api_key) = &self.api_key {
            line("API Key", api_key.to_text().expose().to_owned());
        }
        line("Admin", self.admin_text());

        if let Some(severity) = self.error_severity {
            line("Logs", format!("error=stderr level={severity}"));
        }
        // Audit events have the severity `INFO`, so with a higher threshold none is printed.
        if let Some(severity) = self.audit_severity
            && severity <= Severity::INFO
        {
            line("", format!("audit=stdout level={severity}"));
        }

        for (label, is_on) in [
            ("Audit log", self.has_audit_log),
            ("Snapshots", self.has_snapshots),
        ] {
            if let Some(is_on) = is_on {
                line(label, if is_on { "on" } else { "off" }.to_owned());
            }
        }
        if self
            .hardening
            .is_some_and(|hardening| hardening.memory_locked)
        {
            line("MLock", "enabled".to_owned());
        }

        // Scripts read the plain text, so only a terminal gets this line.
        if self.is_exposed_development_server && output.terminal {
            line(
                "Network",
                "all interfaces; restrict with '--addr 127.0.0.1:7373'".to_owned(),
            );
        }

        text
    }

    /// Returns the admin identity, or `<disabled>` if no client key can match the configured value.
    pub(super) fn admin_text(&self) -> String {
        if Identity::from(self.admin.as_str()).is_key_hash() {
            self.admin.clone()
        } else {
            "<disabled>".to_owned()
        }
    }
}

/// Formats one line of the banner. An empty `label` continues the previous line's entry.
fn format_line(output: &Output, label: &str, value: &str) -> String {
    format!("{}{value}\n", padded_label(output, label))
}

/// Pads a label to 11 columns on a color terminal. Plain text uses 33 columns, because scripts may
/// rely on that width.
fn padded_label(output: &Output, label: &str) -> String {
    const BLUE: Style = Style::rgb(0x0026_8bd2);
    match (label, output.palette) {
        ("", _) => " ".repeat(12),
        (label, ColorSupport::None) => format!("{label:<33} "),
        (label, _) => {
            let padding = " ".repeat(11_usize.saturating_sub(label.len()));
            format!("{}{padding} ", output.paint(BLUE, label))
        }
    }
}
