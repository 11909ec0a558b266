//! Reads the XML responses of S3.

use aws_smithy_xml::decode::{Document, ScopedDecoder, try_data};
use keswick_base::clock::Timestamp;
use keswick_keystore::bucket::ListedObject;

/// One page of the response to `ListObjectsV2`. The names of the objects are their whole keys.
pub(super) struct ObjectPage {
    pub(super) objects: Vec<ListedObject>,
    /// Continuation token, or `None` on the last page.
    pub(super) next: Option<String>,
}

/// Returns the text of the element `field`, or `None` if `body` is not a document `root` with such
/// a child.
pub fn field(body: &[u8], root: &str, field: &str) -> Option<String> {
    let mut document = Document::try_from(body).ok()?;
    let mut element = document.root_element().ok()?;
    if element.start_el().local() != root {
        return None;
    }

    while let Some(mut child) = element.next_tag() {
        if child.start_el().local() == field {
            return text(&mut child);
        }
    }
    None
}

/// Parses a page of a listing. Returns `None` if `body` is something else, or lacks a part of the
/// page.
pub(super) fn object_page(body: &[u8]) -> Option<ObjectPage> {
    const ROOT: &str = "ListBucketResult";
    let next = match field(body, ROOT, "IsTruncated")?.as_str() {
        "false" => None,
        _ => Some(field(body, ROOT, "NextContinuationToken")?),
    };

    let mut document = Document::try_from(body).ok()?;
    let mut root = document.root_element().ok()?;
    let mut objects = Vec::new();
    while let Some(mut child) = root.next_tag() {
        if child.start_el().local() == "Contents" {
            objects.push(listed_object(&mut child)?);
        }
    }

    Some(ObjectPage { objects, next })
}

fn listed_object(element: &mut ScopedDecoder<'_, '_>) -> Option<ListedObject> {
    let mut name = None;
    let mut bytes = None;
    let mut modified = None;
    while let Some(mut child) = element.next_tag() {
        match child.start_el().local() {
            "Key" => name = text(&mut child),
            "Size" => bytes = text(&mut child)?.parse().ok(),
            "LastModified" => modified = Timestamp::parse_rfc3339(&text(&mut child)?),
            _ => {}
        }
    }

    Some(ListedObject {
        name: name?,
        bytes: bytes?,
        modified: modified?.seconds,
    })
}

/// Returns the text of `element`, or `None` if it has child elements or is malformed.
pub fn text(element: &mut ScopedDecoder<'_, '_>) -> Option<String> {
    try_data(element).ok().map(String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_page_is_a_listing() {
        let page = |state: &str, size: &str| {
            let body = format!(
                r#"<?xml version="1.0"?><ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">{state}
                <Contents><Key>a&amp;b</Key><LastModified>1970-01-01T00:01:00.500Z</LastModified>
                <Owner><ID>1</ID></Owner>{size}</Contents></ListBucketResult>"#
            );
            object_page(body.as_bytes())
        };
        let (last, size) = ("<IsTruncated>false</IsTruncated>", "<Size>7</Size>");
        let complete = page(last, size).expect("a page");
        let expected = ListedObject {
            name: "a&b".to_owned(),
            bytes: 7,
            modified: 60,
        };
        assert_eq!((complete.objects, complete.next), (vec![expected], None));
        let truncated = "<IsTruncated>true</IsTruncated>";
        let continued = format!("{truncated}<NextContinuationToken>2</NextContinuationToken>");
        let next = page(&continued, size).and_then(|page| page.next);
        assert_eq!(next.as_deref(), Some("2"));
        assert!(page(truncated, size).is_none() && page(last, "").is_none());
        assert!(object_page(b"<html><body>Sign in</body></html>").is_none());
    }
}
