//! The section `cluster.snapshots`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use keswick_base::text::duration::GoDuration;

use super::resolve::{NOT_SPECIFIED, invalid, invalid_value, resolve_duration};
use crate::error::ConfigError;
use crate::keystore::{AwsConfig, read_aws_access};
use crate::reader::Reader;
use crate::section::Section;

const INTERVAL_DEFAULT: GoDuration = GoDuration::from_nanos(3_600_000_000_000);
const KEEP_DEFAULT: usize = 24;

/// Settings of the section.
pub struct SnapshotsConfig {
    /// Where the snapshots are stored.
    pub place: SnapshotPlace,
    /// Time between two snapshot files, whichever node writes them.
    pub interval: Duration,
    /// Number of files to keep, at least 1.
    pub keep: usize,
}

/// Where scheduled snapshots are written.
pub enum SnapshotPlace {
    /// A directory of each node.
    Directory(PathBuf),
    /// A folder in a bucket, and the object store that has the bucket.
    Bucket(S3Url, Box<S3Config>),
}

/// How to reach an object store.
#[derive(Clone, Default)]
pub struct S3Config {
    /// Endpoint, region and credentials. The endpoint or the region may be empty.
    pub access: AwsConfig,
    /// File with the CAs that verify the store. Empty for the default.
    pub ca: String,
}

/// A URL of the form `s3://BUCKET/PATH`. As in the AWS tools, the path is not percent-encoded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct S3Url {
    /// Name of the bucket.
    pub bucket: String,
    /// The path up to its last slash. Empty at the top of the bucket.
    pub folder: String,
    /// The path after its last slash.
    pub name: String,
}

impl S3Url {
    /// Beginning of the URL of a bucket.
    pub const SCHEME: &str = "s3://";

    /// Parses `text`.
    ///
    /// # Errors
    ///
    /// A message that continues a sentence about the URL, such as "is not of the form ...".
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        const FORM: &str = "is not of the form s3://BUCKET/PATH";
        let rest = text.strip_prefix(Self::SCHEME).ok_or(FORM)?;
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));

        let is_allowed = |char: char| char.is_ascii_alphanumeric() || "-._".contains(char);
        if !bucket.starts_with(|char: char| char.is_ascii_alphanumeric())
            || !bucket.chars().all(is_allowed)
        {
            return Err(FORM);
        }

        // HTTP clients and proxies would remove such segments from the path.
        if path
            .split_terminator('/')
            .any(|segment| matches!(segment, "" | "." | ".."))
        {
            return Err("has an empty segment, '.' or '..' in its path");
        }

        let (folder, name) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
        Ok(Self {
            bucket: bucket.to_owned(),
            folder: folder.to_owned(),
            name: name.to_owned(),
        })
    }

    /// Takes the whole path as a folder, even if it doesn't end with a slash.
    pub fn into_folder(mut self) -> Self {
        if !self.name.is_empty() {
            self.folder = format!("{}{}/", self.folder, std::mem::take(&mut self.name));
        }
        self
    }
}

/// Unvalidated values of the section. Absent strings are empty.
pub(super) struct RawSnapshotsConfig {
    directory: String,
    /// The setting `url` and the other settings of the subsection `s3`, if it is present.
    s3: Option<(String, S3Config)>,
    interval: Option<GoDuration>,
    keep: String,
}

impl RawSnapshotsConfig {
    /// Reads the section. Returns `None` if it is absent.
    pub(super) fn read(reader: &mut Reader<'_>, cluster: &mut Section) -> Option<Self> {
        let mut section = reader.subsection(cluster, "snapshots")?;
        let raw = Self {
            directory: reader.string(&mut section, "directory"),
            s3: read_s3(reader, &mut section),
            interval: reader.optional_duration(&mut section, "interval"),
            keep: reader.string(&mut section, "keep"),
        };
        reader.close(&section);
        Some(raw)
    }

    /// Validates the section and applies the defaults. `data_directory` is the value of
    /// `cluster.path`.
    pub(super) fn resolve(self, data_directory: &str) -> Result<SnapshotsConfig, ConfigError> {
        const INTERVAL: &str = "cluster.snapshots.interval";
        let place = match self.s3 {
            None => resolve_directory(self.directory, data_directory)?,
            Some((url, store)) if self.directory.is_empty() => resolve_bucket(&url, store)?,
            Some(_) => {
                let problem = "`directory` and `s3` are both set; remove one of them";
                return Err(invalid("cluster.snapshots", problem));
            }
        };

        let configured = self.interval.unwrap_or(INTERVAL_DEFAULT);
        let interval = resolve_duration(INTERVAL, configured)?;
        if interval < Duration::from_secs(1) {
            return Err(invalid_value(
                INTERVAL,
                &configured.to_string(),
                "is shorter than 1s",
            ));
        }

        let keep = match self.keep.parse() {
            _ if self.keep.is_empty() => KEEP_DEFAULT,
            Ok(keep @ 1..) => keep,
            _ => {
                return Err(invalid_value(
                    "cluster.snapshots.keep",
                    &self.keep,
                    "is not a positive number of files",
                ));
            }
        };

        Ok(SnapshotsConfig {
            place,
            interval,
            keep,
        })
    }
}

fn read_s3(reader: &mut Reader<'_>, snapshots: &mut Section) -> Option<(String, S3Config)> {
    let mut section = reader.subsection(snapshots, "s3")?;
    let url = reader.string(&mut section, "url");
    let store = S3Config {
        access: read_aws_access(reader, &mut section),
        ca: reader.certificate_file(&mut section, "ca"),
    };
    reader.close(&section);
    Some((url, store))
}

fn resolve_directory(
    directory: String,
    data_directory: &str,
) -> Result<SnapshotPlace, ConfigError> {
    const DIRECTORY: &str = "cluster.snapshots.directory";
    if directory.is_empty() {
        return Err(invalid(DIRECTORY, NOT_SPECIFIED));
    }
    if Path::new(&directory).starts_with(data_directory) {
        let problem = "is inside `cluster.path`, and would be lost with it";
        return Err(invalid_value(DIRECTORY, &directory, problem));
    }

    Ok(SnapshotPlace::Directory(directory.into()))
}

fn resolve_bucket(url: &str, store: S3Config) -> Result<SnapshotPlace, ConfigError> {
    const URL: &str = "cluster.snapshots.s3.url";
    if url.is_empty() {
        return Err(invalid(URL, NOT_SPECIFIED));
    }

    // Don't quote the URL, which may contain credentials.
    let url = S3Url::parse(url).map_err(|problem| invalid(URL, &format!("the URL {problem}")))?;
    if store.access.endpoint.is_empty() && store.access.region.is_empty() {
        let problem = "not specified; for a bucket of AWS, set `region` instead";
        return Err(invalid("cluster.snapshots.s3.endpoint", problem));
    }

    Ok(SnapshotPlace::Bucket(url.into_folder(), Box::new(store)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_setting_is_named() {
        let resolve = |directory: &str, interval: &str, keep: &str| {
            let (directory, interval, keep) = (
                directory.to_owned(),
                GoDuration::parse(interval),
                keep.to_owned(),
            );
            RawSnapshotsConfig {
                directory,
                s3: None,
                interval,
                keep,
            }
            .resolve("/data")
        };

        let defaults = resolve("/data-backups", "", "").expect("a schedule");
        assert_eq!((defaults.interval.as_secs(), defaults.keep), (3600, 24));

        for (resolved, setting) in [
            (resolve("", "1h", "1"), "snapshots.directory"),
            (resolve("/data/backups", "1h", "1"), "snapshots.directory"),
            (resolve("/backups", "0s", "1"), "snapshots.interval"),
            (resolve("/backups", "1h", "0"), "snapshots.keep"),
            (resolve("/backups", "1h", "7d"), "snapshots.keep"),
        ] {
            assert!(
                resolved.is_err_and(|error| error.to_string().contains(setting)),
                "{setting}"
            );
        }
    }

    #[test]
    fn a_url_names_a_bucket_a_folder_and_an_object() {
        let parts = |url: S3Url| format!("{}|{}|{}", url.bucket, url.folder, url.name);
        for (text, object, folder) in [
            ("s3://b", "b||", "b||"),
            ("s3://b/", "b||", "b||"),
            ("s3://b/x y/z%2F", "b|x y/|z%2F", "b|x y/z%2F/|"),
            ("s3://b/x/", "b|x/|", "b|x/|"),
        ] {
            let url = S3Url::parse(text).expect(text);
            assert_eq!(parts(url.clone()), object);
            assert_eq!(parts(url.into_folder()), folder);
        }
        for text in [
            "b/x",
            "s3://",
            "s3://../x",
            "s3://a:b@c/x",
            "s3://b//x",
            "s3://b/x/..",
        ] {
            assert!(S3Url::parse(text).is_err(), "{text}");
        }
    }
}
