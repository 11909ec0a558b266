//! Lists buckets and the versions of their objects, and reads and sets encryption rules.

use std::sync::atomic::Ordering;

use aws_smithy_xml::decode::{Document, ScopedDecoder};
use http::Method;
use keswick_base::limits::REMOTE_LISTING_BYTES_MAX;
use keswick_base::name::KeyName;
use keswick_http_client::Request;
use keswick_providers::aws::s3::{encode, key_name};
use keswick_providers::aws::xml::{field, text};
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

use super::{InspectedStore, SkippedCheck, StoreError};

/// Storage classes whose objects are in the store itself. MinIO names a remote tier instead.
const LOCAL_CLASSES: [&str; 5] = [
    "",
    "STANDARD",
    "REDUCED_REDUNDANCY",
    "STANDARD_IA",
    "ONEZONE_IA",
];

/// The owner ID in the listings of every MinIO. It identifies MinIO even if a proxy removes the
/// `Server` header.
const MINIO_OWNER: &str = "02d6176db174dc93cb1b899f7c6078f08654445fe8cf1b6ce98d8855f66bdbf4";

/// How a bucket encrypts the objects whose uploads don't ask for encryption.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum BucketRule {
    /// The bucket has no rule.
    None,
    /// The store chooses the key. MinIO uses its default key.
    DefaultKey,
    /// The rule names this key.
    Key(String),
}

/// One version of an object, other than a delete marker.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct ObjectVersion {
    /// Name of the object.
    pub(crate) name: String,
    /// ID of the version, or `None` for a current version that has no ID.
    pub(crate) id: Option<String>,
    /// Time of the upload, in RFC 3339 format.
    pub(crate) modified: String,
    /// Whether the object has no content.
    pub(crate) is_empty: bool,
    /// Whether the content may be in a remote tier or an archive.
    pub(crate) is_remote: bool,
}

/// The place at which a listing continues.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct PageMarker {
    key: String,
    version: String,
}

/// One page of a listing.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct VersionPage {
    /// The versions, without delete markers.
    pub(crate) versions: Vec<ObjectVersion>,
    /// Start of the next page, or `None` on the last page.
    pub(crate) next: Option<PageMarker>,
}

impl InspectedStore {
    /// Returns the names of the buckets that the credentials may see.
    ///
    /// # Errors
    ///
    /// [`SkippedCheck`] if the store doesn't list them.
    pub(crate) async fn buckets(&self) -> Result<Vec<String>, SkippedCheck> {
        let request = Request::new(Method::GET, "/").response_bytes_max(REMOTE_LISTING_BYTES_MAX);
        let response = self.send(&Method::GET, request).await?;
        if response.status != 200 {
            return Err(StoreError::refusal(&response, "list the buckets"));
        }

        self.recognize_minio(&response.body, &["ListAllMyBucketsResult", "Owner", "ID"]);
        let path = ["ListAllMyBucketsResult", "Buckets", "Bucket", "Name"];
        texts_at(&response.body, &path)
            .ok_or_else(|| SkippedCheck::malformed("is not a listing of buckets"))
    }

    /// Returns the encryption rule of `bucket`.
    ///
    /// # Errors
    ///
    /// [`SkippedCheck`] if the store reports neither a rule nor its absence.
    pub(crate) async fn rule(&self, bucket: &str) -> Result<BucketRule, SkippedCheck> {
        let response = self
            .get(format!("{}?encryption=", Request::path_of([bucket])))
            .await?;
        if response.status != 200 {
            return match StoreError::of(&response).code.as_str() {
                "ServerSideEncryptionConfigurationNotFoundError" => Ok(BucketRule::None),
                _ => Err(StoreError::refusal(&response, "read the encryption rule")),
            };
        }

        let setting = |name| {
            let path = [
                "ServerSideEncryptionConfiguration",
                "Rule",
                "ApplyServerSideEncryptionByDefault",
                name,
            ];
            texts_at(&response.body, &path)?
                .into_iter()
                .find(|text| !text.is_empty())
        };
        match (setting("SSEAlgorithm"), setting("KMSMasterKeyID")) {
            (None, _) => Err(SkippedCheck::malformed("is not an encryption rule")),
            (Some(_), None) => Ok(BucketRule::DefaultKey),
            (Some(_), Some(id)) => Ok(BucketRule::Key(key_name(&id))),
        }
    }

    /// Sets or replaces the encryption rule of `bucket`: SSE-KMS with `key`, or else SSE-S3.
    ///
    /// # Errors
    ///
    /// [`SkippedCheck`] if the store doesn't confirm the change.
    pub(crate) async fn set_rule(
        &self,
        bucket: &str,
        key: Option<KeyName<'_>>,
    ) -> Result<(), SkippedCheck> {
        // A valid key name has no character that XML would have to escape.
        let settings = match key {
            Some(key) => format!(
                "<SSEAlgorithm>aws:kms</SSEAlgorithm><KMSMasterKeyID>{}</KMSMasterKeyID>",
                key.as_str()
            ),
            None => "<SSEAlgorithm>AES256</SSEAlgorithm>".to_owned(),
        };
        let body = format!(
            "<ServerSideEncryptionConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
             <Rule><ApplyServerSideEncryptionByDefault>{settings}\
             </ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>"
        );

        let path = format!("{}?encryption=", Request::path_of([bucket]));
        let request = Request::new(Method::PUT, path).body(body.into_bytes().into());
        let response = self.send(&Method::PUT, request).await?;
        if response.status != 200 {
            return Err(StoreError::refusal(&response, "set the encryption rule"));
        }
        Ok(())
    }

    /// Returns whether `bucket` is replicated.
    ///
    /// # Errors
    ///
    /// [`SkippedCheck`] if the store doesn't say.
    pub(crate) async fn is_replicated(&self, bucket: &str) -> Result<bool, SkippedCheck> {
        let path = format!("{}?replication=", Request::path_of([bucket]));
        let response = self.get(path).await?;
        if response.status == 200 {
            return Ok(true);
        }
        match StoreError::of(&response).code.as_str() {
            "ReplicationConfigurationNotFoundError" => Ok(false),
            _ => Err(StoreError::refusal(&response, "read the replication rules")),
        }
    }

    /// Lists up to `count` versions and delete markers whose names start with `prefix`, from
    /// `start` on.
    ///
    /// # Errors
    ///
    /// [`SkippedCheck`] if the store doesn't return the page.
    pub(crate) async fn versions(
        &self,
        bucket: &str,
        prefix: &str,
        start: Option<&PageMarker>,
        count: usize,
    ) -> Result<VersionPage, SkippedCheck> {
        let mut path = format!(
            "{}?versions=&encoding-type=url&max-keys={count}&prefix={}",
            Request::path_of([bucket]),
            encode(prefix)
        );
        if let Some(PageMarker { key, version }) = start {
            path = format!("{path}&key-marker={}", encode(key));
            if !version.is_empty() {
                path = format!("{path}&version-id-marker={}", encode(version));
            }
        }

        let request = Request::new(Method::GET, path).response_bytes_max(REMOTE_LISTING_BYTES_MAX);
        let response = self.send(&Method::GET, request).await?;
        if response.status != 200 {
            return Err(StoreError::refusal(&response, "list the objects"));
        }

        let owner = ["ListVersionsResult", "Version", "Owner", "ID"];
        self.recognize_minio(&response.body, &owner);

        let malformed = || SkippedCheck::malformed("is not a listing of versions");
        let page = version_page(&response.body).ok_or_else(malformed)?;

        // A page that continues where it began would be listed forever.
        if page.next.is_some() && page.next.as_ref() == start {
            return Err(malformed());
        }
        Ok(page)
    }

    /// Records that the store is MinIO if `listing` names MinIO's owner at `path`.
    fn recognize_minio(&self, listing: &[u8], path: &[&str]) {
        let owners = || texts_at(listing, path).unwrap_or_default();
        if !self.is_known_as_minio() && owners().iter().any(|id| id == MINIO_OWNER) {
            self.is_minio.store(true, Ordering::Relaxed);
        }
    }
}

/// Returns whether `body` ends with the closing tag of `root`. The parser stops silently at
/// broken XML, which would leave out the later elements.
fn ends_with_closing_tag(body: &[u8], root: &str) -> bool {
    body.trim_ascii_end()
        .ends_with(format!("</{root}>").as_bytes())
}

/// Returns the texts of all elements at `path`, or `None` if `body` has another root element or is
/// cut off.
fn texts_at(body: &[u8], path: &[&str]) -> Option<Vec<String>> {
    fn collect(element: &mut ScopedDecoder<'_, '_>, path: &[&str], texts: &mut Vec<String>) {
        let Some((name, rest)) = path.split_first() else {
            return texts.extend(text(element));
        };
        while let Some(mut child) = element.next_tag() {
            if child.start_el().local() == *name {
                collect(&mut child, rest, texts);
            }
        }
    }

    let mut document = Document::try_from(body).ok()?;
    let mut root = document.root_element().ok()?;
    let (name, rest) = path.split_first()?;
    if root.start_el().local() != *name || !ends_with_closing_tag(body, name) {
        return None;
    }

    let mut texts = Vec::new();
    collect(&mut root, rest, &mut texts);
    Some(texts)
}

/// Parses a page of versions. Returns `None` if `body` is something else, or lacks a part of the
/// page.
fn version_page(body: &[u8]) -> Option<VersionPage> {
    const ROOT: &str = "ListVersionsResult";
    if !ends_with_closing_tag(body, ROOT) {
        return None;
    }

    let is_encoded = field(body, ROOT, "EncodingType").is_some_and(|kind| kind == "url");
    let decode = |name: &str| {
        if !is_encoded {
            return Some(name.to_owned());
        }
        let name = name.replace('+', " ");
        Some(percent_decode_str(&name).decode_utf8().ok()?.into_owned())
    };

    let mut document = Document::try_from(body).ok()?;
    let mut root = document.root_element().ok()?;
    let mut versions = Vec::new();
    let mut last_name = String::new();
    while let Some(mut child) = root.next_tag() {
        let is_version = child.start_el().local() == "Version";
        let is_delete_marker = child.start_el().local() == "DeleteMarker";
        if !is_version && !is_delete_marker {
            continue;
        }

        // A delete marker is not returned, but its name may be the last one of the page.
        let mut version = object_version(&mut child)?;
        version.name = decode(&version.name)?;
        last_name.clone_from(&version.name);
        if is_version {
            versions.push(version);
        }
    }

    let is_last_page = field(body, ROOT, "IsTruncated")? == "false";
    if is_last_page {
        return Some(VersionPage {
            versions,
            next: None,
        });
    }

    // Ceph encodes the names, but not the marker of the next page. A marker that equals the last
    // decoded name must therefore not be decoded again.
    let marker = field(body, ROOT, "NextKeyMarker")?;
    let key = if marker == last_name {
        marker
    } else {
        decode(&marker)?
    };
    let version = field(body, ROOT, "NextVersionIdMarker").unwrap_or_default();
    Some(VersionPage {
        versions,
        next: Some(PageMarker { key, version }),
    })
}

/// Parses a `Version` or `DeleteMarker` element, without decoding the name. Returns `None` if the
/// element is malformed or has no name.
fn object_version(element: &mut ScopedDecoder<'_, '_>) -> Option<ObjectVersion> {
    let mut version = ObjectVersion::default();
    let mut is_latest = false;
    while let Some(mut child) = element.next_tag() {
        match child.start_el().local() {
            "Key" => version.name = text(&mut child)?,
            "VersionId" => version.id = text(&mut child),
            "IsLatest" => is_latest = text(&mut child)? == "true",
            "LastModified" => version.modified = text(&mut child)?,
            "Size" => version.is_empty = text(&mut child)? == "0",
            "StorageClass" => version.is_remote = !LOCAL_CLASSES.contains(&&*text(&mut child)?),
            _ => {}
        }
    }

    // A current version without an ID is listed with the ID "null".
    version
        .id
        .take_if(|id| id.is_empty() || (is_latest && id == "null"));
    (!version.name.is_empty()).then_some(version)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(content: &str) -> Option<VersionPage> {
        version_page(format!("<ListVersionsResult>{content}</ListVersionsResult>").as_bytes())
    }

    #[test]
    fn names_and_markers_are_decoded_only_if_the_store_has_encoded_them() {
        // Each case has the `EncodingType` and the `NextKeyMarker` of the response, and then the
        // expected name of the object and key of the next page.
        for (encoding, marker, name, key) in [
            ("url", "a+b%2B%5Bcache%5D", "a b+", "a b+[cache]"),
            ("url", "a b+", "a b+", "a b+"),
            ("", "a+b%2B", "a+b%2B", "a+b%2B"),
        ] {
            let found = page(&format!(
                "<IsTruncated>true</IsTruncated><NextKeyMarker>{marker}</NextKeyMarker>\
                 <Version><Key>a+b%2B</Key></Version><EncodingType>{encoding}</EncodingType>"
            ))
            .expect("a page");
            assert_eq!(found.versions[0].name, name);
            assert_eq!(found.next.expect("a marker").key, key);
        }
    }

    #[test]
    fn an_incomplete_page_is_no_listing() {
        let last = "<IsTruncated>false</IsTruncated>";
        assert!(page(last).is_some_and(|page| page.versions.is_empty()));
        assert_eq!(page("<IsTruncated>true</IsTruncated>"), None);
        assert_eq!(
            page(&format!("{last}<Version><Size>1</Size></Version>")),
            None
        );
        assert_eq!(
            version_page(format!("<ListVersionsResult>{last}<Vers").as_bytes()),
            None
        );
    }
}
