//! Caches the `Date` header, so that each thread formats it at most once per second.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use http::HeaderValue;
use jiff::Timestamp;
use jiff::tz::TimeZone;

thread_local! {
    static CACHED: RefCell<Option<(Instant, HeaderValue)>> = const { RefCell::new(None) };
}

/// Returns the current time in the format of RFC 9110, 5.6.7. The value is at most one second old.
pub(super) fn header_value() -> HeaderValue {
    CACHED.with_borrow_mut(|cached| match cached {
        Some((formatted_at, value)) if formatted_at.elapsed() < Duration::from_secs(1) => {
            value.clone()
        }
        _ => {
            let value = format_now();
            *cached = Some((Instant::now(), value.clone()));
            value
        }
    })
}

fn format_now() -> HeaderValue {
    let now = Timestamp::now().to_zoned_datetime(TimeZone::UTC);
    let text = now.strftime("%a, %d %b %Y %H:%M:%S GMT").to_string();
    HeaderValue::from_str(&text).unwrap_or(HeaderValue::from_static(""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_date_has_the_http_format() {
        let value = header_value();
        let text = value.to_str().expect("text");
        assert!(text.ends_with(" GMT") && text.len() == 29, "{text}");
    }
}
