//! Converts request bodies that are URL-encoded forms to JSON. Vault accepts both.

use std::collections::BTreeMap;

use bytes::Bytes;
use keswick_keys::offload_if_large;
use zeroize::Zeroizing;

use crate::message::incoming::{Body, RequestHead};

/// Maximum number of fields in a form. No operation has nearly as many.
const FIELDS_MAX: usize = 64;

/// Number of bytes by which the JSON may exceed the form. This bounds the memory for escapes.
const GROWTH_BYTES_MAX: usize = 4096;

/// Returns whether `body` is a form. The content type alone doesn't show that, because `curl -d`
/// also sends JSON with the content type of a form.
pub(super) fn is_form(head: &RequestHead<'_>, body: &Body) -> bool {
    let Body::Complete(bytes) = body else {
        return false;
    };

    bytes.first().is_some_and(u8::is_ascii_alphabetic)
        && bytes.contains(&b'=')
        && head
            .headers
            .text("content-type")
            .is_some_and(|kind| kind.starts_with("application/x-www-form-urlencoded"))
}

/// Converts a form to a JSON object of strings. An invalid form stays as it is, so that the handler
/// rejects it.
pub(super) async fn to_json(body: Body) -> Body {
    let Body::Complete(form) = body else {
        return body;
    };

    offload_if_large(form.len(), move || encode(&form).unwrap_or(form))
        .await
        .map_or(Body::Overloaded, Body::Complete)
}

/// Returns the JSON for `form`, or `None` if a field is repeated or a limit is exceeded.
fn encode(form: &[u8]) -> Option<Bytes> {
    let fields = form_urlencoded::parse(form)
        .take(FIELDS_MAX + 1)
        .map(|(name, value)| (name, Zeroizing::new(value.into_owned())))
        .collect::<Vec<_>>();
    let object = fields
        .iter()
        .map(|(name, value)| (name, value.as_str()))
        .collect::<BTreeMap<_, _>>();
    if fields.len() > FIELDS_MAX || object.len() < fields.len() {
        return None;
    }

    // Write to a buffer of a fixed size, which fails if the JSON grows too much. Each write shrinks
    // `unused` to the rest of the buffer.
    let mut json = Zeroizing::new(vec![0; form.len() + GROWTH_BYTES_MAX]);
    let mut unused = json.as_mut_slice();
    serde_json::to_writer(&mut unused, &object).ok()?;

    let unused_bytes = unused.len();
    let length = json.len() - unused_bytes;
    Some(Bytes::from_owner(json).slice(..length))
}
