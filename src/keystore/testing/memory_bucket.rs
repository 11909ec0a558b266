//! A [`Bucket`] in memory, which can fail.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use keswick_http_client::RemoteError;
use zeroize::Zeroizing;

use crate::bucket::{
    Bucket, BucketFuture, ListedObject, ObjectEncryption, ObjectPart, PART_BYTES, Upload,
};

#[derive(Default)]
pub struct MemoryBucket(Mutex<BucketContent>);

#[derive(Default)]
pub struct BucketContent {
    pub objects: BTreeMap<String, Vec<u8>>,
    /// Parts of the unfinished upload.
    pub parts: Vec<u8>,
    pub encryption: ObjectEncryption,
    /// Whether the last byte of each part that is read is changed.
    pub corrupts_reads: bool,
    /// Requests fail if their operation and name, such as `get NAME`, start with one of these
    /// texts.
    pub failing: Vec<String>,
    /// Whether all listings are empty.
    pub lists_nothing: bool,
    /// Number of requests that have read a part.
    pub reads: usize,
}

impl MemoryBucket {
    pub fn content(&self) -> MutexGuard<'_, BucketContent> {
        self.0.lock().expect("no panic")
    }

    fn respond<T: Send + 'static>(
        &self,
        request: String,
        execute: impl FnOnce(&mut BucketContent) -> T,
    ) -> BucketFuture<'static, T> {
        let mut content = self.content();
        let fails = content.failing.iter().any(|text| request.starts_with(text));
        let result = if fails {
            Err(RemoteError::Malformed(format!("failed to {request}")))
        } else {
            Ok(execute(&mut content))
        };
        Box::pin(std::future::ready(result))
    }
}

impl Bucket for MemoryBucket {
    fn url(&self) -> &str {
        "s3://memory/"
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BucketFuture<'a, Vec<ListedObject>> {
        self.respond("list".to_owned(), |content| {
            content
                .objects
                .iter()
                .filter(|(name, _)| name.starts_with(prefix) && !content.lists_nothing)
                .map(|(name, bytes)| ListedObject {
                    name: name.clone(),
                    bytes: bytes.len() as u64,
                    modified: 0,
                })
                .collect::<Vec<_>>()
        })
    }

    fn get<'a>(&'a self, name: &'a str, offset: u64) -> BucketFuture<'a, Option<ObjectPart>> {
        self.respond(format!("get {name}"), |content| {
            content.reads += 1;
            let object = content.objects.get(name)?;
            let rest = &object[usize::try_from(offset).expect("an offset")..];
            let mut bytes = rest[..rest.len().min(PART_BYTES)].to_vec();
            if content.corrupts_reads
                && let Some(last) = bytes.last_mut()
            {
                *last ^= 1;
            }
            Some(ObjectPart {
                bytes,
                object_bytes: object.len() as u64,
                encryption: content.encryption.clone(),
            })
        })
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Zeroizing<Vec<u8>>) -> BucketFuture<'a, ()> {
        self.respond(format!("put {name}"), |content| {
            content.objects.insert(name.to_owned(), bytes.to_vec());
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BucketFuture<'a, ()> {
        self.respond(format!("delete {name}"), |content| {
            content.objects.remove(name);
        })
    }

    fn begin_upload<'a>(&'a self, name: &'a str) -> BucketFuture<'a, String> {
        self.respond(format!("put {name}"), |_| String::new())
    }

    fn put_part<'a>(
        &'a self,
        upload: &'a Upload,
        bytes: Zeroizing<Vec<u8>>,
    ) -> BucketFuture<'a, String> {
        self.respond(format!("put {}", upload.name), |content| {
            content.parts.extend_from_slice(&bytes);
            String::new()
        })
    }

    fn complete_upload<'a>(&'a self, upload: &'a Upload) -> BucketFuture<'a, ()> {
        self.respond(format!("put {}", upload.name), |content| {
            let object = std::mem::take(&mut content.parts);
            content.objects.insert(upload.name.clone(), object);
        })
    }

    fn abort_upload<'a>(&'a self, upload: &'a Upload) -> BucketFuture<'a, ()> {
        self.respond(format!("delete {}", upload.name), |content| {
            content.parts.clear();
        })
    }
}
