//! Lets the commands of `kes cluster snapshot` use an `s3://` URL instead of a file.
//!
//! After an upload, the snapshot is read back. An empty state object beside it then records that it
//! was verified.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::tasks::task;
use keswick_client::{Client, ClientError, SavedSnapshot};
use keswick_cluster::{list_snapshots, read_object, state_object_name};
use keswick_config::cluster::{S3Config, S3Url, SnapshotPlace};
use keswick_config::env::process_variable;
use keswick_config::keystore::AwsConfig;
use keswick_crypto::at_rest::Keyring;
use keswick_http_client::RemoteError;
use keswick_keystore::bucket::{
    Bucket, ListedObject, ObjectEncryption, ObjectReader, ObjectWriter,
};
use keswick_node::keystore::open;
use keswick_node::open_snapshot;
use keswick_state_machine::State;
use keswick_wire::cluster::{MergeSummary, RestoreSummary};
use keswick_wire::diagnosis::{BucketEncryption, SnapshotState};
use tokio::runtime::Handle;

use crate::failure::{Failure, OrFailure as _};
use crate::signals::stop_signal;
use crate::terminal::output::print_labeled_error;

/// Prefix of the errors of `kes cluster snapshot save`.
pub(super) const SAVE_CONTEXT: &str = "failed to save snapshot: ";

/// Timeout for removing the parts of an unfinished upload.
const ABORT_TIMEOUT: Duration = Duration::from_secs(5);

/// A snapshot, or a folder of snapshots, in a bucket.
pub(super) struct BucketPath {
    bucket: Arc<dyn Bucket>,
    /// Name of the snapshot. Empty for a folder.
    name: String,
}

impl BucketPath {
    /// Returns the snapshot with the URL `path`, or `None` if `path` names a file. The
    /// configuration file `config`, or else the environment, describes the object store.
    pub(super) fn object(path: &Path, config: Option<&Path>) -> Result<Option<Self>, Failure> {
        let text = match path.to_str() {
            Some(text) if is_url(path) => text,
            _ => return Ok(None),
        };

        match parse(text)? {
            url if url.name.is_empty() => Err(Failure::Refused(format!(
                "'{text}' is a folder; add the name of a snapshot. 'kes cluster snapshot ls \
                 {text}' lists them"
            ))),
            url => Self::new(url, config).map(Some),
        }
    }

    /// Returns the folder with the URL `text`.
    pub(super) fn folder(text: &str, config: Option<&Path>) -> Result<Self, Failure> {
        Self::new(parse(text)?.into_folder(), config)
    }

    fn new(url: S3Url, config: Option<&Path>) -> Result<Self, Failure> {
        let store = match config.map(configured_store).transpose()?.flatten() {
            Some(store) => store,
            None => store_of_environment()?,
        };

        let bucket = open::bucket(&url, store);
        Ok(Self {
            bucket: bucket.map_err(|error| Failure::Refused(error.message_for_section("s3")))?,
            name: url.name,
        })
    }

    /// Returns the URL of the folder, which ends with a slash.
    pub(super) fn folder_url(&self) -> &str {
        self.bucket.url()
    }

    /// Lists the snapshots in the folder, newest first.
    pub(super) async fn list(&self) -> Result<Vec<(ListedObject, SnapshotState)>, ClientError> {
        let mut objects = list_snapshots(&*self.bucket, "")
            .await
            .map_err(|error| self.error("list", error))?;
        objects.sort_by(|(one, _), (other, _)| {
            (other.modified, &other.name).cmp(&(one.modified, &one.name))
        });
        Ok(objects)
    }

    /// Saves a snapshot of the cluster, and reads it back. Replaces an existing object only with
    /// `force`. After an error or a signal, removes the parts that were uploaded.
    pub(super) async fn save(
        &self,
        client: &Client,
        force: bool,
    ) -> Result<SavedSnapshot, Failure> {
        let mut writer = ObjectWriter::new(&*self.bucket, &self.name);
        let stop_signal = stop_signal()?;
        let saved = tokio::select! {
            saved = self.upload(client, &mut writer, force) => saved.or_failure(SAVE_CONTEXT),
            () = stop_signal => Err(Failure::Interrupted { context: None }),
        };

        // `abort` removes only the parts of an unfinished upload, so it is harmless after a
        // success. Ignore the timeout: a lifecycle rule of the bucket has to remove the parts then.
        let _ = tokio::time::timeout(ABORT_TIMEOUT, writer.abort()).await;
        saved
    }

    /// Returns the Unix time at which the object was written, or `None` if it can't be listed.
    pub(super) async fn modified(&self) -> Option<i64> {
        let objects = self.bucket.list(&self.name).await.ok()?;
        Some(
            objects
                .iter()
                .find(|object| object.name == self.name)?
                .modified,
        )
    }

    /// Streams a snapshot into `writer`, reads it back, and writes its state object. Warns if the
    /// bucket may encrypt the snapshot with a key of this cluster, whose loss would make the
    /// snapshot unreadable too.
    async fn upload(
        &self,
        client: &Client,
        writer: &mut ObjectWriter<'_>,
        force: bool,
    ) -> Result<SavedSnapshot, ClientError> {
        let bucket = &*self.bucket;
        let write_error = |error| self.error("write", error);
        let marker = state_object_name(&self.name, SnapshotState::Verified);

        // The state object's name starts with that of the snapshot, so this listing finds both.
        let objects_with_prefix = bucket
            .list(&self.name)
            .await
            .map_err(|error| self.error("list", error))?;
        let exists = |name: &str| objects_with_prefix.iter().any(|object| object.name == name);

        // Refuse the name of a folder: once an object has that name, MinIO no longer lists the
        // snapshots in the folder.
        let folder_content = bucket.list(&format!("{}/", self.name)).await;
        if !exists(&self.name)
            && !folder_content
                .map_err(|error| self.error("list", error))?
                .is_empty()
        {
            return Err(write_error(RemoteError::Unusable(
                "this is a folder; add the name of a snapshot".to_owned(),
            )));
        }

        if exists(&self.name) && !force {
            return Err(ClientError::SnapshotExists(self.url().into()));
        }

        let write = async |chunk: &[u8]| writer.write(chunk).await.map_err(write_error);
        let saved = client.stream_snapshot(write).await?;
        // The state object of a replaced snapshot must not vouch for the new one.
        if exists(&marker) {
            bucket.delete(&marker).await.map_err(write_error)?;
        }
        writer.finish().await.map_err(write_error)?;

        let encryption = writer
            .verify()
            .await
            .map_err(|error| self.error("verify", error))?;
        bucket
            .put(&marker, Vec::new().into())
            .await
            .map_err(write_error)?;

        if let Some(dependency) = dependency_on(client, encryption).await {
            print_labeled_error("WARNING:", &dependency.to_string());
        }
        Ok(saved)
    }

    /// Restores the snapshot into an empty cluster.
    pub(super) async fn restore(&self, client: &Client) -> Result<RestoreSummary, ClientError> {
        client.restore_snapshot_from(self.parts().await?).await
    }

    /// Adds the keys of the snapshot that the cluster lacks. With `is_dry_run`, only lists them.
    pub(super) async fn merge(
        &self,
        client: &Client,
        is_dry_run: bool,
    ) -> Result<MergeSummary, ClientError> {
        let parts = self.parts().await?;
        client.merge_snapshot_from(parts, is_dry_run).await
    }

    /// Verifies the snapshot, and returns its content or a message for the operator.
    pub(super) async fn open(self, keyring: Keyring) -> Result<State, String> {
        let runtime = Handle::current();
        let job = task::spawn_blocking(move || {
            let open = |input: &mut dyn io::Read| open_snapshot(input, keyring);
            read_object(&*self.bucket, &self.name, &runtime, open)
        });
        let result = job.await.map_err(|error| error.to_string())?;
        // `read_object` returns the result of `open` together with the object's encryption, which
        // is not needed here.
        result.map_err(|error| error.to_string())?.0
    }

    /// Opens the object, and returns a function that reads its next part. An empty part marks the
    /// end.
    async fn parts(
        &self,
    ) -> Result<impl AsyncFnMut() -> Result<Vec<u8>, ClientError> + '_, ClientError> {
        let mut reader = ObjectReader::open(&*self.bucket, &self.name)
            .await
            .and_then(|reader| {
                reader.ok_or_else(|| RemoteError::Malformed("no such object".to_owned()))
            })
            .map_err(|error| self.error("open", error))?;

        Ok(async move || {
            reader
                .next_part()
                .await
                .map_err(|error| self.error("read", error))
        })
    }

    fn url(&self) -> String {
        format!("{}{}", self.bucket.url(), self.name)
    }

    fn error(&self, operation: &'static str, error: RemoteError) -> ClientError {
        ClientError::File {
            operation,
            path: self.url().into(),
            source: io::Error::other(error),
        }
    }
}

/// Returns whether `path` is the URL of an object.
pub(super) fn is_url(path: &Path) -> bool {
    path.to_str()
        .is_some_and(|text| text.starts_with(S3Url::SCHEME))
}

fn parse(text: &str) -> Result<S3Url, Failure> {
    // Don't quote the URL, which may contain credentials.
    S3Url::parse(text).map_err(|problem| Failure::Refused(format!("the URL {problem}")))
}

/// Returns the object store of `cluster.snapshots.s3` in the configuration file `path`, or `None`
/// without that section.
fn configured_store(path: &Path) -> Result<Option<S3Config>, Failure> {
    let config = keswick_config::load(path).map_err(|error| Failure::Refused(error.to_string()))?;
    let snapshots = config.cluster.and_then(|cluster| cluster.snapshots);
    Ok(snapshots.and_then(|snapshots| match snapshots.place {
        SnapshotPlace::Bucket(_, store) => Some(*store),
        SnapshotPlace::Directory(_) => None,
    }))
}

/// Returns the object store that the variables of the AWS tools describe.
fn store_of_environment() -> Result<S3Config, Failure> {
    let first_set = |names: [&str; 2]| {
        names
            .into_iter()
            .filter_map(process_variable)
            .find(|value| !value.is_empty())
            .unwrap_or_default()
    };
    let access = AwsConfig {
        endpoint: first_set(["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]),
        region: first_set(["AWS_REGION", "AWS_DEFAULT_REGION"]),
        ..AwsConfig::default()
    };

    if access.endpoint.is_empty() && access.region.is_empty() {
        let problem = "no object store specified; use '--config' with a file that has \
                       `cluster.snapshots.s3`, or set AWS_ENDPOINT_URL or AWS_REGION";
        return Err(Failure::Refused(problem.to_owned()));
    }

    Ok(S3Config {
        access,
        ca: String::new(),
    })
}

/// Returns how the bucket's `encryption` may depend on a key of the cluster behind `client`, or
/// `None` if it certainly doesn't. The result names the key if the cluster has it, and has no key
/// if it is unknown whether the cluster has it.
async fn dependency_on(client: &Client, encryption: ObjectEncryption) -> Option<BucketEncryption> {
    let key = match encryption {
        ObjectEncryption::Independent => return None,
        ObjectEncryption::UnknownKey => None,
        ObjectEncryption::Key(name) => match client.describe_key_with_versions(&name).await {
            Ok(_) => Some(name),
            Err(ClientError::Api { status: 404, .. }) => return None,
            Err(_) => None,
        },
    };
    Some(BucketEncryption { key })
}
