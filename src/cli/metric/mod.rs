//! `kes metric`: samples a server's metrics, and prints them as JSON lines or as a table that is
//! redrawn in place.

pub(crate) mod args;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use keswick_base::text::units::{amount_or_unknown, size};
use serde::Serialize;

use self::args::MetricArgs;
use super::args::duration;
use super::connect;
use super::failure::{Failure, OrFailure};
use super::terminal::output::{Output, Style};

const OK: Style = Style::rgb(0x0000_fe00).bold();
const CLIENT_ERROR: Style = Style::rgb(0x00fe_de00).bold();
const SERVER_ERROR: Style = Style::rgb(0x00fe_0000).bold();

const HIDE_CURSOR: &str = "\x1b[?25l";
const SHOW_CURSOR: &str = "\x1b[?25h";

/// Erases the current line, and moves the cursor to the start of the previous one.
const ERASE_LINE_AND_MOVE_UP: &str = "\x1b[2K\x1b[F\r";

/// Number of lines that [`table`] returns.
const TABLE_LINES: usize = 8;

/// Runs `kes metric` until Ctrl-C or the first failure.
pub(crate) async fn run(args: &MetricArgs) -> Result<(), Failure> {
    if !args.rest.is_empty() {
        return Err(Failure::usage("kes metric", "too many arguments"));
    }
    let rate = args
        .rate()
        .ok_or_else(|| Failure::usage("kes metric", "'--rate' must be greater than zero"))?;

    let mut output = Output::detect();
    output.terminal &= !args.json;
    let sampling = sample_repeatedly(args, rate, &output);
    let result = tokio::select! {
        result = sampling => result,
        _ = tokio::signal::ctrl_c() => Ok(()),
    };

    if output.terminal {
        output.print(SHOW_CURSOR)?;
    }
    result
}

/// Prints a sample every `rate`, which is the time between two samples. Returns only with an error.
async fn sample_repeatedly(
    args: &MetricArgs,
    rate: Duration,
    output: &Output,
) -> Result<(), Failure> {
    let connection = connect::connect(&args.connection)?;
    let mut ticks = tokio::time::interval(rate);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut previous: Option<(Sample, Instant)> = None;

    loop {
        ticks.tick().await;
        let text = connection
            .client
            .metrics()
            .await
            .or_failure("failed to fetch metrics: ")?;
        let sample = Sample::parse(&text);
        let now = Instant::now();

        if output.terminal {
            let requests_per_second = previous.as_ref().map_or(0.0, |(earlier, sampled_at)| {
                let requests = sample.requests().saturating_sub(earlier.requests());
                let seconds = now.duration_since(*sampled_at).as_secs_f64();
                to_f64(requests) / seconds.max(f64::EPSILON)
            });
            let start = if previous.is_some() {
                ERASE_LINE_AND_MOVE_UP.repeat(TABLE_LINES)
            } else {
                HIDE_CURSOR.to_owned()
            };
            output.print(&format!(
                "{start}{}",
                table(output, &sample, requests_per_second)
            ))?;
            previous = Some((sample, now));
        } else {
            output.print_json(&sample, /* may_indent */ false)?;
        }
    }
}

/// One sample of a server's metrics. Field names and order are part of the JSON output format.
#[derive(Serialize, Default, PartialEq, Eq, Debug)]
struct Sample {
    kes_http_request_success: u64,
    /// Number of responses with a 4xx status.
    kes_http_request_error: u64,
    /// Number of responses with a 5xx status.
    kes_http_request_failure: u64,
    kes_http_request_active: u64,
    kes_log_audit_events: u64,
    kes_log_error_events: u64,
    /// Cumulative request counts by upper latency bound in nanoseconds. The keys are strings and
    /// sort lexicographically.
    kes_http_response_time: BTreeMap<String, u64>,
    /// Uptime in nanoseconds, truncated to whole seconds.
    kes_system_up_time: u64,
    kes_system_num_cpu: u64,
    kes_system_num_cpu_used: u64,
    kes_system_num_threads: u64,
    kes_system_mem_heap_used: u64,
    kes_system_mem_heap_objects: u64,
    kes_system_mem_stack_used: u64,
}

impl Sample {
    /// Parses the Prometheus text format. Skips unknown metric families, and sums the samples of a
    /// family that differ only in labels.
    fn parse(text: &str) -> Self {
        let mut sample = Self::default();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let Some((series, value)) = line.trim().rsplit_once(' ') else {
                continue;
            };
            let Some(value) = value.parse().ok().and_then(truncate_to_u64) else {
                continue;
            };

            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            if name == "kes_http_response_time_bucket" {
                if let Some(bound) = bucket_nanos(labels) {
                    *sample
                        .kes_http_response_time
                        .entry(bound.to_string())
                        .or_default() += value;
                }
            } else if let Some(field) = sample.field(name) {
                *field = field.saturating_add(value);
            }
        }

        // The server reports its uptime in seconds.
        sample.kes_system_up_time = sample.kes_system_up_time.saturating_mul(1_000_000_000);
        sample
    }

    /// Returns the field for the metric `name`, or `None` if a sample has no such counter or gauge.
    fn field(&mut self, name: &str) -> Option<&mut u64> {
        Some(match name {
            "kes_http_request_success" => &mut self.kes_http_request_success,
            "kes_http_request_error" => &mut self.kes_http_request_error,
            "kes_http_request_failure" => &mut self.kes_http_request_failure,
            "kes_http_request_active" => &mut self.kes_http_request_active,
            "kes_log_audit_events" => &mut self.kes_log_audit_events,
            "kes_log_error_events" => &mut self.kes_log_error_events,
            "kes_system_up_time" => &mut self.kes_system_up_time,
            "kes_system_num_cpu" => &mut self.kes_system_num_cpu,
            "kes_system_num_cpu_used" => &mut self.kes_system_num_cpu_used,
            "kes_system_num_threads" => &mut self.kes_system_num_threads,
            "kes_system_mem_heap_used" => &mut self.kes_system_mem_heap_used,
            "kes_system_mem_heap_objects" => &mut self.kes_system_mem_heap_objects,
            "kes_system_mem_stack_used" => &mut self.kes_system_mem_stack_used,
            _ => return None,
        })
    }

    /// Returns the number of completed requests.
    fn requests(&self) -> u64 {
        self.kes_http_request_success
            .saturating_add(self.kes_http_request_error)
            .saturating_add(self.kes_http_request_failure)
    }

    /// Estimates the mean response time in nanoseconds, counting each request at the upper bound of
    /// its bucket.
    fn mean_latency(&self) -> u64 {
        let mut buckets: Vec<(u64, u64)> = self
            .kes_http_response_time
            .iter()
            .filter_map(|(bound, count)| Some((bound.parse().ok()?, *count)))
            .collect();
        buckets.sort_unstable();

        // The counts are cumulative, so subtract the requests of the lower buckets from each.
        let mut sum = 0_u128;
        let mut request_count = 0;
        for &(bound, count) in &buckets {
            sum += u128::from(bound) * u128::from(count.saturating_sub(request_count));
            request_count = request_count.max(count);
        }

        sum.checked_div(u128::from(request_count))
            .and_then(|mean| u64::try_from(mean).ok())
            .unwrap_or(0)
    }
}

/// Truncates a metric value to an integer. Returns `None` if the value is negative, too large or
/// not finite.
fn truncate_to_u64(value: f64) -> Option<u64> {
    // Convert through text, because a cast would saturate instead of failing.
    format!("{:.0}", value.trunc()).parse().ok()
}

/// Returns the upper bound of a histogram bucket in nanoseconds, or `None` for the `+Inf` bucket.
fn bucket_nanos(labels: &str) -> Option<u64> {
    let bound = labels.split("le=\"").nth(1)?.split('"').next()?;
    truncate_to_u64((bound.parse::<f64>().ok()? * 1e9).round())
}

/// Returns the nearest floating-point number.
fn to_f64(value: u64) -> f64 {
    value as f64
}

/// Returns `part / total`, or 0 if `total` is 0.
fn ratio(part: u64, total: u64) -> f64 {
    if total == 0 {
        0.0
    } else {
        to_f64(part) / to_f64(total)
    }
}

/// Formats the eight-line table that is shown on a terminal. `frequency` is the number of requests
/// per second.
fn table(output: &Output, sample: &Sample, frequency: f64) -> String {
    // The style, the column width and the number of each kind of response.
    let counts = [
        (OK, 19, sample.kes_http_request_success),
        (CLIENT_ERROR, 16, sample.kes_http_request_error),
        (SERVER_ERROR, 16, sample.kes_http_request_failure),
    ];
    let numbers =
        counts.map(|(style, width, count)| output.paint(style, &format!("{count:width$}")));
    let total = sample.requests();
    let shares = counts.map(|(style, width, count)| {
        let percent = format!("{:.2}%", 100.0 * ratio(count, total));
        output.paint(style, &format!("{percent:>width$}"))
    });

    let requests = "Request    OK [2xx]       Err [4xx]       Err [5xx]      Req/s        Latency";
    let system = "System       UpTime            Heap           Stack       CPUs        Threads";

    // Round to whole milliseconds.
    let latency = duration::format((sample.mean_latency() + 500_000) / 1_000_000 * 1_000_000);
    let uptime = duration::format(sample.kes_system_up_time);
    let heap = amount_or_unknown(sample.kes_system_mem_heap_used, size);
    let stack = amount_or_unknown(sample.kes_system_mem_stack_used, size);
    let cpus = sample.kes_system_num_cpu_used;
    let threads = amount_or_unknown(sample.kes_system_num_threads, |count| count.to_string());

    let lines: [String; TABLE_LINES] = [
        String::new(),
        output.paint(Style::HEADING, requests),
        format!("{}{frequency:11.2}{latency:>15}", numbers.concat()),
        shares.concat(),
        String::new(),
        output.paint(Style::HEADING, system),
        format!("{uptime:>19}{heap:>16}{stack:>16}{cpus:>11}{threads:>15}"),
        String::new(),
    ];
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::terminal::output::{ColorSupport, json};

    const TEXT: &str = "\
# HELP kes_http_request_success Number of requests.
# TYPE kes_http_request_success counter
kes_http_request_success{code=\"200\"} 20
kes_http_request_success{code=\"204\"} 1
kes_http_request_error{code=\"404\"} 7
kes_http_response_time_bucket{le=\"0.01\"} 20
kes_http_response_time_bucket{le=\"1.5\"} 28
kes_http_response_time_bucket{le=\"+Inf\"} 28
kes_http_response_time_sum 0.1
kes_http_response_time_count 28
kes_system_up_time 22.7
kes_system_num_cpu 2
kes_system_mem_heap_used 1.9e+06
something_else 5
";

    #[test]
    fn reads_the_text_format() {
        let sample = Sample::parse(TEXT);
        assert_eq!(sample.kes_http_request_success, 21);
        assert_eq!(sample.kes_http_request_error, 7);
        assert_eq!(sample.kes_system_up_time, 22_000_000_000);
        assert_eq!(sample.kes_system_mem_heap_used, 1_900_000);
        let buckets: Vec<_> = sample.kes_http_response_time.iter().collect();
        assert_eq!(
            buckets,
            [
                (&"10000000".to_owned(), &20),
                (&"1500000000".to_owned(), &28)
            ]
        );
        // The mean of 20 requests of 10 ms and 8 requests of 1.5 s.
        assert_eq!(sample.mean_latency(), 435_714_285);
    }

    #[test]
    fn an_empty_sample_has_every_member() {
        let text = json(&Sample::default(), /* indent */ false).expect("JSON");
        assert!(text.starts_with("{\"kes_http_request_success\":0,\"kes_http_request_error\":0,"));
        assert!(text.contains("\"kes_http_response_time\":{},\"kes_system_up_time\":0,"));
        assert_eq!(Sample::default().mean_latency(), 0);
    }

    #[test]
    fn the_table_has_eight_lines_in_columns() {
        let output = Output {
            terminal: true,
            palette: ColorSupport::None,
            width: None,
        };
        let table = table(&output, &Sample::parse(TEXT), 1.5);
        let lines: Vec<&str> = table.split('\n').collect();
        assert_eq!(lines.len(), 9);
        assert_eq!(
            lines[2],
            "                 21               7               0       1.50          436ms"
        );
        assert_eq!(
            lines[3],
            "             75.00%          25.00%           0.00%"
        );
        assert_eq!(
            lines[6],
            "                22s           1.9MB         unknown          0        unknown"
        );
    }
}
