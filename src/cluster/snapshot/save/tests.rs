//! Tests of the snapshot stream: truncation is detected, and the writer doesn't run ahead of the
//! reader.

use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::snapshot::open::OpenedSnapshot;
use crate::test_samples::{cluster, record_sealer};

/// The byte that the sample root key repeats.
const ROOT_KEY_BYTE: u8 = 1;

/// Size of each sample key.
const KEY_BYTES: usize = 10_000;

/// Starts to write `state` to the returned stream. The writer holds one of `permits` until it ends,
/// so acquiring that permit waits for the writer.
fn begin(state: State, seals: &RecordSealer, permits: &Arc<Semaphore>) -> SnapshotStream {
    begin_watched(state, seals, permits, MemoryWatch::default())
}

fn begin_watched(
    state: State,
    seals: &RecordSealer,
    permits: &Arc<Semaphore>,
    watch: MemoryWatch,
) -> SnapshotStream {
    let sealer = seals.current_sealer(&state).expect("a sealer");
    let permit = Arc::clone(permits).try_acquire_owned().expect("a permit");
    stream(
        &Handle::current(),
        state,
        sealer,
        [3; SNAPSHOT_RANDOM_BYTES],
        permit,
        watch,
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_concatenated_chunks_form_the_backup() {
    let seals = record_sealer(&[ROOT_KEY_BYTE]);
    // These keys take about 3 MB. The stream then has the header, and three chunks of up to 1 MiB.
    let (key_count, chunk_count_min) = (300, 4);
    let state = cluster(&seals, key_count, KEY_BYTES);
    let permits = Arc::new(Semaphore::new(1));
    let mut stream = begin(state.clone(), &seals, &permits);
    let mut content = Vec::new();
    let mut chunk_count = 0;
    while let Some(chunk) = stream.next().await {
        content.extend_from_slice(&chunk.expect("a piece"));
        chunk_count += 1;
    }
    assert!(chunk_count >= chunk_count_min, "{chunk_count}");
    assert_eq!(stream.next().await, None);
    let opened =
        OpenedSnapshot::open(content.as_slice(), &State::default(), &seals).expect("a backup");
    assert_eq!(opened.counts(), state.counts());
    // The writer has finished once its permit is released.
    let _permit = permits.acquire().await.expect("a permit");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_the_stream_stops_the_writer() {
    let seals = record_sealer(&[ROOT_KEY_BYTE]);
    let permits = Arc::new(Semaphore::new(1));
    // These keys take far more than the stream buffers, so the writer has to wait for the reader.
    let key_count = 1000;
    let mut stream = begin(cluster(&seals, key_count, KEY_BYTES), &seals, &permits);
    assert!(stream.next().await.is_some_and(|chunk| chunk.is_ok()));
    assert_eq!(
        permits.available_permits(),
        0,
        "the writer ran ahead of the client"
    );

    // The test hangs here unless the writer stops.
    drop(stream);
    let _permit = permits.acquire().await.expect("a permit");
}

#[tokio::test]
async fn a_closed_channel_is_reported_as_truncation() {
    let (sender, messages) = mpsc::channel(2);
    let mut stream = SnapshotStream {
        completed_at: Published::new(None),
        coverage: BackupCoverage::default(),
        messages,
        has_ended: false,
    };
    let chunk = SnapshotMessage::Bytes(Bytes::from_static(b"part"));
    assert!(sender.try_send(chunk).is_ok());
    drop(sender);
    assert!(stream.next().await.is_some_and(|chunk| chunk.is_ok()));
    assert_eq!(stream.next().await, Some(Err(SnapshotTruncated)));
    assert_eq!(stream.next().await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_download_that_is_held_open_is_aborted_when_the_node_needs_the_memory() {
    static IS_EXCEEDED: AtomicBool = AtomicBool::new(false);
    let watch = MemoryWatch::new(|| IS_EXCEEDED.load(Ordering::SeqCst));
    let seals = record_sealer(&[ROOT_KEY_BYTE]);
    let permits = Arc::new(Semaphore::new(1));
    let mut stream = begin_watched(cluster(&seals, 1000, KEY_BYTES), &seals, &permits, watch);
    assert!(stream.next().await.is_some_and(|chunk| chunk.is_ok()));

    IS_EXCEEDED.store(true, Ordering::SeqCst);
    let mut last = None;
    while let Some(chunk) = stream.next().await {
        last = Some(chunk);
    }
    assert_eq!(last, Some(Err(SnapshotTruncated)));
}
