//! The `audit` section, which configures the signed audit log file. Without this section, no audit
//! log is written.

use std::path::PathBuf;
use std::time::Duration;

use keswick_access::audit::{FileSettings, Mode, SyncPolicy, SyslogSettings, SyslogTarget};
use keswick_base::text::duration::GoDuration;

use crate::error::ConfigError;
use crate::reader::Reader;
use crate::section::Section;

const ROTATE_BYTES_DEFAULT: u64 = 100 << 20;
const ROTATE_BYTES_MIN: u64 = 4 << 10;
const ROTATE_AGE_DEFAULT: Duration = Duration::from_secs(24 * 60 * 60);
const KEEP_BYTES_DEFAULT: u64 = 10 << 30;
const SYNC_DEFAULT: Duration = Duration::from_secs(1);

/// Upper limit for the sync interval, because a power failure loses up to one interval of audit
/// records.
const SYNC_MAX: Duration = Duration::from_secs(60);

/// Settings of the `audit` section.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditConfig {
    /// What the server does if an audit record cannot be written.
    pub mode: Mode,
    /// Path of the file with the signing key.
    pub key: PathBuf,
    /// Location, rotation and retention of the audit log file.
    pub file: FileSettings,
    /// Syslog destination that receives copies of the records, if any.
    pub syslog: Option<SyslogSettings>,
}

/// Unvalidated values of the `audit` section.
#[derive(Default)]
pub(crate) struct RawAuditConfig {
    mode: String,
    key: String,
    path: String,
    rotate_size: String,
    rotate_age: Option<GoDuration>,
    keep_size: String,
    keep_files: String,
    compress: String,
    sync: String,
    syslog: Option<RawSyslogConfig>,
}

#[derive(Default)]
struct RawSyslogConfig {
    address: String,
    app_name: String,
    ca: String,
}

impl RawAuditConfig {
    /// Reads the `audit` section of `root`. Returns `None` if it is absent.
    pub(crate) fn read(reader: &mut Reader<'_>, root: &mut Section) -> Option<Self> {
        let mut section = reader.subsection(root, "audit")?;
        let mut audit = Self {
            mode: reader.string(&mut section, "mode"),
            key: reader.string(&mut section, "key"),
            ..Self::default()
        };

        if let Some(mut file) = reader.subsection(&mut section, "file") {
            audit.path = reader.string(&mut file, "path");
            audit.compress = reader.string(&mut file, "compress");
            audit.sync = reader.string(&mut file, "sync");

            if let Some(mut rotate) = reader.subsection(&mut file, "rotate") {
                audit.rotate_size = reader.string(&mut rotate, "size");
                audit.rotate_age = reader.optional_duration(&mut rotate, "age");
                reader.close(&rotate);
            }

            if let Some(mut keep) = reader.subsection(&mut file, "keep") {
                audit.keep_size = reader.string(&mut keep, "size");
                audit.keep_files = reader.string(&mut keep, "files");
                reader.close(&keep);
            }

            reader.close(&file);
        }

        if let Some(mut syslog) = reader.subsection(&mut section, "syslog") {
            audit.syslog = Some(RawSyslogConfig {
                address: reader.string(&mut syslog, "address"),
                app_name: reader.string(&mut syslog, "app_name"),
                ca: reader.certificate_file(&mut syslog, "ca"),
            });
            reader.close(&syslog);
        }

        reader.close(&section);
        Some(audit)
    }

    /// Validates the section and applies the defaults.
    ///
    /// # Errors
    ///
    /// [`ConfigError::Audit`] for the first invalid setting.
    pub(crate) fn resolve(self) -> Result<AuditConfig, ConfigError> {
        let mode = match &*self.mode {
            "" | "required" => Mode::Required,
            "best-effort" => Mode::BestEffort,
            other => {
                let problem = format!("'{other}' is neither 'required' nor 'best-effort'");
                return Err(invalid("audit.mode", problem));
            }
        };

        if self.path.is_empty() {
            return Err(invalid("audit.file.path", "not specified".to_owned()));
        }

        // Reject a PEM key in place of the path. The server creates a missing key file, so the key
        // would become a file name.
        if self.key.contains("-----BEGIN") && !std::path::Path::new(&self.key).exists() {
            return Err(invalid(
                "audit.key",
                "give the path of a file, not the key itself".to_owned(),
            ));
        }
        let key = if self.key.is_empty() {
            format!("{}.key", self.path)
        } else {
            self.key
        };

        let rotate_bytes = parse_size(
            "audit.file.rotate.size",
            &self.rotate_size,
            ROTATE_BYTES_DEFAULT,
        )?;
        if rotate_bytes < ROTATE_BYTES_MIN {
            let problem = "must be at least 4KiB".to_owned();
            return Err(invalid("audit.file.rotate.size", problem));
        }

        let rotate_age = match self.rotate_age {
            None => ROTATE_AGE_DEFAULT,
            Some(age) => match age.to_std().filter(|age| !age.is_zero()) {
                Some(age) => age,
                None => {
                    let problem = "must be greater than zero".to_owned();
                    return Err(invalid("audit.file.rotate.age", problem));
                }
            },
        };

        let keep_files = match &*self.keep_files {
            "" => usize::MAX,
            text => text.parse().map_err(|_| {
                let problem = format!("'{text}' is not a non-negative integer");
                invalid("audit.file.keep.files", problem)
            })?,
        };

        Ok(AuditConfig {
            mode,
            key: key.into(),
            file: FileSettings {
                path: self.path.into(),
                rotate_bytes,
                rotate_age,
                keep_files,
                keep_bytes: parse_size(
                    "audit.file.keep.size",
                    &self.keep_size,
                    KEEP_BYTES_DEFAULT,
                )?,
                compress: resolve_compress(&self.compress)?,
                sync: resolve_sync(&self.sync)?,
                neighbor: None,
            },
            syslog: self.syslog.map(RawSyslogConfig::resolve).transpose()?,
        })
    }
}

impl RawSyslogConfig {
    fn resolve(self) -> Result<SyslogSettings, ConfigError> {
        const KEY: &str = "audit.syslog.address";
        const FORMS: &str = "unix:///PATH, udp://HOST:PORT, tcp://HOST:PORT or tls://HOST:PORT";
        let form_error = || {
            invalid(
                KEY,
                format!("'{}' is not of the form {FORMS}", self.address),
            )
        };

        let (scheme, rest) = self.address.split_once("://").ok_or_else(form_error)?;
        let has_port = rest
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
        let target = match scheme {
            "unix" if rest.starts_with('/') => SyslogTarget::Unix(rest.into()),
            "udp" if has_port => SyslogTarget::Udp(rest.to_owned()),
            "tcp" if has_port => SyslogTarget::Tcp(rest.to_owned()),
            "tls" if has_port => SyslogTarget::Tls {
                address: rest.to_owned(),
                ca: (!self.ca.is_empty()).then(|| PathBuf::from(&self.ca)),
            },
            _ => return Err(form_error()),
        };

        Ok(SyslogSettings {
            target,
            app_name: if self.app_name.is_empty() {
                "kes".to_owned()
            } else {
                self.app_name
            },
        })
    }
}

fn resolve_compress(text: &str) -> Result<bool, ConfigError> {
    match text {
        "" | "zstd" => Ok(true),
        "none" => Ok(false),
        other => {
            let problem = format!("'{other}' is neither 'zstd' nor 'none'");
            Err(invalid("audit.file.compress", problem))
        }
    }
}

fn resolve_sync(text: &str) -> Result<SyncPolicy, ConfigError> {
    match text {
        "" => Ok(SyncPolicy::Interval(SYNC_DEFAULT)),
        "always" => Ok(SyncPolicy::Always),
        "never" => Ok(SyncPolicy::Never),
        text => match GoDuration::parse(text).and_then(GoDuration::to_std) {
            Some(interval) if !interval.is_zero() && interval <= SYNC_MAX => {
                Ok(SyncPolicy::Interval(interval))
            }
            _ => {
                let problem =
                    format!("'{text}' is neither 'always', 'never' nor a duration up to a minute");
                Err(invalid("audit.file.sync", problem))
            }
        },
    }
}

/// Parses a size in bytes: `104857600`, `100MiB`, `10GiB`. Returns `default` if `text` is empty.
fn parse_size(key: &str, text: &str, default: u64) -> Result<u64, ConfigError> {
    if text.is_empty() {
        return Ok(default);
    }

    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let shift = match unit.trim_start() {
        "" | "B" => Some(0),
        "KiB" => Some(10),
        "MiB" => Some(20),
        "GiB" => Some(30),
        "TiB" => Some(40),
        _ => None,
    };

    let bytes = shift.and_then(|shift| number.parse::<u64>().ok()?.checked_mul(1 << shift));
    bytes.ok_or_else(|| {
        let problem = format!("'{text}' is not a valid size, such as 100MiB");
        invalid(key, problem)
    })
}

fn invalid(key: &str, problem: String) -> ConfigError {
    ConfigError::Audit {
        key: key.to_owned(),
        problem,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve_with(change: impl FnOnce(&mut RawAuditConfig)) -> Result<AuditConfig, String> {
        let mut raw = RawAuditConfig {
            path: "/a".to_owned(),
            ..RawAuditConfig::default()
        };
        change(&mut raw);
        raw.resolve().map_err(|error| error.to_string())
    }

    #[test]
    fn omitted_audit_settings_have_defaults() {
        let audit = resolve_with(|_| {}).expect("complete");
        assert_eq!(audit.mode, Mode::Required);
        assert_eq!(audit.key, PathBuf::from("/a.key"));
        assert_eq!(
            audit.file.sync,
            SyncPolicy::Interval(Duration::from_secs(1))
        );
        assert!(audit.file.compress && audit.syslog.is_none());
        assert_eq!(audit.file.rotate_bytes, 104_857_600);
    }

    #[test]
    fn errors_name_the_invalid_setting() {
        type Change = fn(&mut RawAuditConfig);
        let table: [(Change, &str); 9] = [
            (|raw| raw.path.clear(), "audit.file.path"),
            (|raw| raw.mode = "strict".to_owned(), "audit.mode"),
            (|raw| raw.sync = "2m".to_owned(), "audit.file.sync"),
            (|raw| raw.sync = "0s".to_owned(), "audit.file.sync"),
            (|raw| raw.compress = "rar".to_owned(), "audit.file.compress"),
            (
                |raw| raw.rotate_size = "10MB".to_owned(),
                "audit.file.rotate.size",
            ),
            (
                |raw| raw.rotate_size = "1KiB".to_owned(),
                "audit.file.rotate.size",
            ),
            (
                |raw| raw.keep_files = "-1".to_owned(),
                "audit.file.keep.files",
            ),
            (
                |raw| {
                    raw.syslog = Some(RawSyslogConfig {
                        address: "udp://host".to_owned(),
                        ..RawSyslogConfig::default()
                    });
                },
                "audit.syslog.address",
            ),
        ];

        for (change, key) in table {
            let error = resolve_with(change).expect_err(key);
            assert!(error.contains(key), "{error}");
        }
    }
}
