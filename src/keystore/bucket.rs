//! Trait for a folder in an object store, and streams that read and write its objects in parts.
//!
//! An object store is a service such as S3. In this file, "the store" means that service, not a
//! keystore.

use futures_util::future::BoxFuture;
use keswick_http_client::RemoteError;
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

/// Size of the parts in which an object is read and written. S3 requires at least 5 MiB.
pub const PART_BYTES: usize = 8 << 20;

/// Future of a request to an object store.
pub type BucketFuture<'a, T> = BoxFuture<'a, Result<T, RemoteError>>;

/// An entry in the listing of a [`Bucket`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedObject {
    /// Name of the object, without the folder.
    pub name: String,
    /// Size of the object.
    pub bytes: u64,
    /// Unix time at which the object was written, by the clock of the object store.
    pub modified: i64,
}

/// The key with which an object store has encrypted an object.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum ObjectEncryption {
    /// The object is not encrypted, or the key belongs to AWS. Reading the object then depends on
    /// no key in a separate key management service (KMS).
    #[default]
    Independent,
    /// The store doesn't name the key, which may come from a KMS.
    UnknownKey,
    /// The store uses the key with this name from a KMS.
    Key(String),
}

/// Up to [`PART_BYTES`] of an object.
pub struct ObjectPart {
    /// Content of the part.
    pub bytes: Vec<u8>,
    /// Size of the whole object.
    pub object_bytes: u64,
    /// How the store has encrypted the object.
    pub encryption: ObjectEncryption,
}

/// A folder in a bucket of an object store. Every request has a time limit. Names are relative to
/// the folder.
pub trait Bucket: Send + Sync {
    /// Returns the URL of the folder, which ends with a slash.
    fn url(&self) -> &str;

    /// Lists the objects whose names start with `prefix`, without those in subfolders.
    fn list<'a>(&'a self, prefix: &'a str) -> BucketFuture<'a, Vec<ListedObject>>;

    /// Reads the part of an object that starts at `offset`. Returns `None` if the object doesn't
    /// exist.
    fn get<'a>(&'a self, name: &'a str, offset: u64) -> BucketFuture<'a, Option<ObjectPart>>;

    /// Creates or replaces an object of at most [`PART_BYTES`].
    fn put<'a>(&'a self, name: &'a str, content: Zeroizing<Vec<u8>>) -> BucketFuture<'a, ()>;

    /// Deletes an object. Also succeeds if the object doesn't exist.
    fn delete<'a>(&'a self, name: &'a str) -> BucketFuture<'a, ()>;

    /// Begins the upload of an object in several parts, and returns the ID of the upload.
    fn begin_upload<'a>(&'a self, name: &'a str) -> BucketFuture<'a, String>;

    /// Uploads the part that follows `upload.parts`, and returns its entity tag.
    fn put_part<'a>(
        &'a self,
        upload: &'a Upload,
        content: Zeroizing<Vec<u8>>,
    ) -> BucketFuture<'a, String>;

    /// Creates or replaces the object from the uploaded parts.
    fn complete_upload<'a>(&'a self, upload: &'a Upload) -> BucketFuture<'a, ()>;

    /// Deletes the uploaded parts.
    fn abort_upload<'a>(&'a self, upload: &'a Upload) -> BucketFuture<'a, ()>;
}

/// An unfinished upload of an object in several parts.
pub struct Upload {
    /// Name of the object.
    pub name: String,
    /// ID that the store has given to the upload.
    pub id: String,
    /// Entity tags of the uploaded parts, in order.
    pub parts: Vec<String>,
}

/// Reads an object part by part.
pub struct ObjectReader<'a> {
    bucket: &'a dyn Bucket,
    name: &'a str,
    /// The part that [`Self::open`] has read, until it is returned.
    first_part: Option<Vec<u8>>,
    /// Position in the object at which the next request starts.
    offset: u64,
    object_bytes: u64,
    /// How the store has encrypted the object.
    pub encryption: ObjectEncryption,
}

impl<'a> ObjectReader<'a> {
    /// Requests the first part of the object `name`. Returns `None` if the object doesn't exist.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if the request fails.
    pub async fn open(bucket: &'a dyn Bucket, name: &'a str) -> Result<Option<Self>, RemoteError> {
        Ok(bucket.get(name, 0).await?.map(|part| Self {
            bucket,
            name,
            offset: part.bytes.len() as u64,
            first_part: Some(part.bytes),
            object_bytes: part.object_bytes,
            encryption: part.encryption,
        }))
    }

    /// Returns the next part, which is empty at the end of the object.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if the request fails, or the object was deleted or has changed its size.
    pub async fn next_part(&mut self) -> Result<Vec<u8>, RemoteError> {
        if let Some(part) = self.first_part.take() {
            return Ok(part);
        }
        if self.offset >= self.object_bytes {
            return Ok(Vec::new());
        }

        let part = self.bucket.get(self.name, self.offset).await?;
        let part = part
            .filter(|part| part.object_bytes == self.object_bytes && !part.bytes.is_empty())
            .ok_or_else(|| {
                RemoteError::Malformed("the object has changed while it was read".to_owned())
            })?;

        self.offset += part.bytes.len() as u64;
        Ok(part.bytes)
    }
}

/// Writes an object part by part. The object appears only in [`Self::finish`]. After an error, call
/// [`Self::abort`].
pub struct ObjectWriter<'a> {
    bucket: &'a dyn Bucket,
    name: &'a str,
    /// Content that has not been uploaded yet.
    buffer: Zeroizing<Vec<u8>>,
    /// The upload in several parts, or `None` while the content fits into one part.
    upload: Option<Upload>,
    /// Hash of all written bytes, with which [`Self::verify`] compares the stored object.
    digest: Sha256,
}

impl<'a> ObjectWriter<'a> {
    /// Creates a writer for the object `name`. Sends no request yet.
    pub fn new(bucket: &'a dyn Bucket, name: &'a str) -> Self {
        Self {
            bucket,
            name,
            buffer: Zeroizing::default(),
            upload: None,
            digest: Sha256::new(),
        }
    }

    /// Appends `bytes` to the object.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if a part can't be uploaded.
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<(), RemoteError> {
        self.digest.update(bytes);

        while !bytes.is_empty() {
            // Upload a full buffer only when more bytes follow, so that `finish` always has content
            // for the last part.
            if self.buffer.len() == PART_BYTES {
                self.upload_buffer().await?;
            }
            let (chunk, rest) = bytes.split_at(bytes.len().min(PART_BYTES - self.buffer.len()));
            self.buffer.extend_from_slice(chunk);
            bytes = rest;
        }

        Ok(())
    }

    /// Uploads the buffer as the next part, and empties it. Begins the upload if this is the first
    /// part.
    async fn upload_buffer(&mut self) -> Result<(), RemoteError> {
        let upload = match &mut self.upload {
            Some(upload) => upload,
            missing => missing.insert(Upload {
                name: self.name.to_owned(),
                id: self.bucket.begin_upload(self.name).await?,
                parts: Vec::new(),
            }),
        };

        let content = std::mem::take(&mut self.buffer);
        let tag = self.bucket.put_part(upload, content).await?;
        upload.parts.push(tag);
        Ok(())
    }

    /// Uploads the remaining content, and creates or replaces the object.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if a request fails. The object may have been created.
    pub async fn finish(&mut self) -> Result<(), RemoteError> {
        if self.upload.is_some() {
            self.upload_buffer().await?;
        }

        match &self.upload {
            Some(upload) => self.bucket.complete_upload(upload).await?,
            None => {
                let content = std::mem::take(&mut self.buffer);
                self.bucket.put(self.name, content).await?;
            }
        }

        // The upload is finished, so `abort` has nothing to delete.
        self.upload = None;
        Ok(())
    }

    /// Reads the finished object back, and returns how the store has encrypted it.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if a request fails, or the object is missing or differs from what was
    /// written.
    pub async fn verify(&self) -> Result<ObjectEncryption, RemoteError> {
        let mismatch_error =
            || RemoteError::Malformed("the object differs from what was written".to_owned());
        let mut reader = ObjectReader::open(self.bucket, self.name)
            .await?
            .ok_or_else(mismatch_error)?;

        let mut digest = Sha256::new();
        loop {
            let part = reader.next_part().await?;
            if part.is_empty() {
                break;
            }
            digest.update(&part);
        }

        if digest.finalize() == self.digest.clone().finalize() {
            Ok(reader.encryption)
        } else {
            Err(mismatch_error())
        }
    }

    /// Deletes the parts of an unfinished upload.
    pub async fn abort(&self) {
        if let Some(upload) = &self.upload {
            // Ignore the error: if the store is unreachable, the parts stay until a rule of the
            // bucket removes them.
            let _ = self.bucket.abort_upload(upload).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::memory_bucket::MemoryBucket;

    #[tokio::test]
    async fn an_object_of_any_size_is_read_as_it_was_written() {
        for size in [0, 1, PART_BYTES, PART_BYTES + 1] {
            let (bucket, mut content) = (MemoryBucket::default(), vec![7; size]);
            if let Some(last) = content.last_mut() {
                *last = 8;
            }
            let mut writer = ObjectWriter::new(&bucket, "name");
            for chunk in content.chunks(PART_BYTES / 3) {
                writer.write(chunk).await.expect("written");
            }
            assert!(bucket.content().objects.is_empty());
            writer.finish().await.expect("finished");
            assert!(bucket.content().objects["name"] == content, "{size}");
            writer.verify().await.expect("the same content");
            bucket.content().corrupts_reads = true;
            assert_eq!(writer.verify().await.is_err(), size > 0);
        }
    }

    #[tokio::test]
    async fn an_aborted_upload_leaves_nothing() {
        let bucket = MemoryBucket::default();
        let mut writer = ObjectWriter::new(&bucket, "name");
        let content = vec![0; PART_BYTES + 1];
        writer.write(&content).await.expect("written");
        assert!(!bucket.content().parts.is_empty());
        writer.abort().await;
        let remains = bucket.content();
        assert!(remains.parts.is_empty() && remains.objects.is_empty());
    }
}
