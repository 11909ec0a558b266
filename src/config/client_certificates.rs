//! The setting `require_certificate`, which the sections `transit` and `aws_kms` share.

use crate::reader::Reader;
use crate::section::Section;

const SETTING: &str = "require_certificate";

/// Reads the setting from the section of an `api`. With `must_be_stated`, a missing setting is an
/// error, because the operator would expect `tls.auth: on` to apply to that API too.
pub(crate) fn read_requirement(
    reader: &mut Reader<'_>,
    api: &mut Section,
    must_be_stated: bool,
) -> bool {
    let is_stated = api.peek(SETTING).is_some_and(|node| !node.is_null());
    if must_be_stated
        && !is_stated
        && let Some(enabled) = api.peek("enabled")
    {
        let text = format!(
            "'tls.auth: on' does not apply to this API by itself; set '{}' to true to require a \
             certificate there too, or to false to admit clients without one",
            api.path_of(SETTING)
        );
        reader.record_void_restriction(enabled.at, text);
    }
    reader.boolean(api, SETTING)
}
