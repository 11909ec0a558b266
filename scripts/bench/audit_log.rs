//! Writes a large audit log with the server's own writer, for benchmarking `kes audit verify`.

use std::borrow::Cow;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Parser;
use keswick_access::audit::{
    AuditLogSettings, FileSettings, Mode, RequestOutcome, RequestRecord, ResponseDelivery,
    SyncPolicy, writer,
};
use keswick_base::clock::Timestamp;
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_base::trace::RequestTrace;
use keswick_telemetry::metrics::Metrics;
use keswick_telemetry::process::Uptime;

use crate::Failure;

/// Number of records to write between two waits for the writer.
const RECORDS_PER_BATCH: u32 = 1000;

/// Writes a durable audit log, to be verified.
#[derive(Parser)]
pub(crate) struct Args {
    /// The file, which must not be there yet. The key is created beside it.
    path: PathBuf,
    /// How many requests it tells of.
    #[arg(long, default_value_t = 1_000_000)]
    records: u32,
}

/// A dummy identity with the length of a real one.
const IDENTITY: &str = "3ecf3ecf3ecf3ecf3ecf3ecf3ecf3ecf3ecf3ecf3ecf3ecf3ecf3ecf3ecf3ecf";

fn record(number: u32) -> RequestRecord<'static> {
    let path = format!("/v1/key/decrypt/key-{}", number % 1000);
    RequestRecord {
        time: Timestamp::now(),
        identity: Cow::Borrowed(IDENTITY),
        policy: None,
        method: Cow::Borrowed("PUT"),
        path: path.into(),
        key_at: Some("/v1/key/decrypt/".len()),
        details: Vec::new(),
        outcome: RequestOutcome::Allowed,
        status: 200,
        answer: ResponseDelivery::Sent,
        latency: Duration::from_micros(77),
        remote: Some([192, 0, 2, 7].into()),
        trace: RequestTrace::begin(None),
    }
}

/// Writes the audit log.
pub(crate) async fn run(args: &Args) -> Result<(), Failure> {
    let metrics = Metrics::new(Uptime::start(), std::iter::empty());
    let settings = AuditLogSettings {
        mode: Mode::Required,
        previous_chain: None,
        was_written_before: false,
        key: args.path.with_extension("key"),
        file: FileSettings {
            path: args.path.clone(),
            rotate_bytes: u64::MAX,
            rotate_age: Duration::from_secs(24 * 3600),
            keep_files: usize::MAX,
            keep_bytes: u64::MAX,
            compress: false,
            sync: SyncPolicy::Interval(Duration::from_secs(1)),
            neighbor: None,
        },
        syslog: None,
        node: "node1".to_owned(),
    };
    let watch = ActorExitGuard::new("audit log", |_| {});

    let began = Instant::now();
    let trail = writer::start(settings, |_| None, metrics.enable_audit_metrics(), watch)?;
    for number in 0..args.records {
        let written = match (number + 1) % RECORDS_PER_BATCH {
            0 => trail.submit_change(&record(number)),
            _ => trail.submit_success(&record(number)),
        };
        if let Some(written) = written {
            written.done().await?;
        }
    }
    trail.close(Duration::from_secs(60)).await;

    println!("{} records in {:?}", args.records, began.elapsed());
    Ok(())
}
