//! Buffers that pass audit records from request threads to the writer thread.
//!
//! A request may wait until its record is written. If that write fails or takes too long, the
//! client gets a 503 instead of the response, which is then called *withheld*. The record stays
//! buffered and is written later, with an `answer` field that says so. That field is therefore
//! stored apart from the formatted text.
//!
//! Hot path: each thread formats its records into its own buffer. This needs no allocation, and no
//! system call unless the writer must be woken. A thread never waits for a lock: if its buffer is
//! being emptied, it uses the next one.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::Thread;
use std::time::Duration;

use tokio::sync::oneshot;

use super::format::line::{self, TimestampFormatter};
use super::record::{RequestRecord, ResponseDelivery};
use super::slot::{Slot, SlotGuard};
use crate::limits::{AUDIT_BUFFER_BYTES_MAX, AUDIT_UNAWAITED_BYTES_MAX};

/// Number of buffers. It should be at least the number of threads that serve requests.
const BUFFERS: usize = 16;

/// Buffer size that wakes the writer thread early, before the buffer is so full that responses have
/// to wait.
const WAKE_WRITER_BYTES: usize = AUDIT_UNAWAITED_BYTES_MAX / 2;

/// Capacity in bytes that a buffer retains after it is emptied. Buffers rarely grow beyond this
/// size.
const KEPT_BYTES: usize = WAKE_WRITER_BYTES;

/// Upper bound on the number of records in `KEPT_BYTES` of text. It assumes that a record takes at
/// least 256 bytes.
const KEPT_RECORDS: usize = KEPT_BYTES / 256;

thread_local! {
    /// Index of this thread's buffer.
    static OWN_BUFFER_INDEX: usize = {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        NEXT.fetch_add(1, Ordering::Relaxed) % BUFFERS
    };
}

/// Maximum number of bytes that the writer thread adds when it turns a record into an audit log
/// line.
const LINE_OVERHEAD_BYTES: usize = 160;

/// The buffer has no space for another record.
pub(super) struct BufferFull;

/// Per-thread buffers for audit records.
pub(super) struct RecordBuffers {
    buffers: [Buffer; BUFFERS],
    /// Name of the node, as a JSON string.
    node: Vec<u8>,
    /// The writer thread, once it has registered itself.
    writer: OnceLock<Thread>,
    /// Whether the writer thread is parked, waiting for a record.
    is_asleep: AtomicBool,
}

#[derive(Default)]
#[repr(align(128))] // Aligned to avoid false sharing.
struct Buffer {
    /// Length of the buffered text, readable without the lock.
    bytes: AtomicUsize,
    /// The records, behind a mutex.
    records: Slot<Records>,
}

impl RecordBuffers {
    pub(super) fn new(node: &str) -> Self {
        let mut quoted = Vec::new();
        line::string(&mut quoted, node);

        Self {
            buffers: Default::default(),
            node: quoted,
            writer: OnceLock::new(),
            is_asleep: AtomicBool::new(false),
        }
    }

    /// Returns the number of bytes in this thread's buffer.
    pub(super) fn own_bytes(&self) -> usize {
        self.buffers[OWN_BUFFER_INDEX.with(|own| *own)]
            .bytes
            .load(Ordering::Relaxed)
    }

    /// Returns the number of bytes in all buffers.
    pub(super) fn bytes(&self) -> usize {
        let bytes = self.buffers.iter().map(|buffer| &buffer.bytes);
        bytes.map(|bytes| bytes.load(Ordering::Relaxed)).sum()
    }

    /// Buffers an audit record. The optional `written` channel later reports whether the write
    /// succeeded.
    pub(super) fn push(
        &self,
        record: &RequestRecord<'_>,
        written: Option<oneshot::Sender<bool>>,
    ) -> Result<(), BufferFull> {
        let is_awaited = written.is_some();
        let (buffer, mut records) = self.lock_any_buffer();
        let bytes_before = records.text.len();
        if bytes_before >= AUDIT_BUFFER_BYTES_MAX {
            return Err(BufferFull);
        }

        records.push(record, &self.node, written);
        let bytes_after = records.text.len();
        buffer.bytes.store(bytes_after, Ordering::Relaxed);
        drop(records);

        let crosses_threshold =
            bytes_before < WAKE_WRITER_BYTES && bytes_after >= WAKE_WRITER_BYTES;
        // No wakeup is lost: the writer sets `is_asleep` before it checks the buffers. Either it
        // sees this record, or this thread sees the flag.
        if is_awaited || crosses_threshold || self.is_asleep.load(Ordering::Relaxed) {
            self.wake();
        }

        Ok(())
    }

    /// Locks this thread's buffer, or the next free buffer if that one is locked.
    fn lock_any_buffer(&self) -> (&Buffer, SlotGuard<'_, Records>) {
        let own_index = OWN_BUFFER_INDEX.with(|own_index| *own_index);
        let (earlier_buffers, own_and_later) = self.buffers.split_at(own_index);

        loop {
            for buffer in own_and_later.iter().chain(earlier_buffers) {
                if let Some(records) = buffer.records.try_lock() {
                    return (buffer, records);
                }
            }

            // The writer locks only one buffer at a time, so this spins only if there are more
            // threads than buffers.
            std::hint::spin_loop();
        }
    }

    /// Wakes the writer thread.
    pub(super) fn wake(&self) {
        self.is_asleep.store(false, Ordering::Relaxed);
        if let Some(writer) = self.writer.get() {
            writer.unpark();
        }
    }

    /// Registers the current thread as the writer.
    pub(super) fn register_writer(&self) {
        // Ignore the result: the only writer calls this once.
        let _ = self.writer.set(std::thread::current());
    }

    /// Parks the writer thread until a record arrives, for at most `pause`.
    pub(super) fn sleep(&self, pause: Duration) {
        self.is_asleep.store(true, Ordering::Relaxed);
        if self
            .buffers
            .iter()
            .all(|buffer| buffer.records.wait_for_lock().is_empty())
        {
            std::thread::park_timeout(pause);
        }
        self.is_asleep.store(false, Ordering::Relaxed);
    }

    /// Moves all buffered audit records into an empty batch. Returns whether any records were
    /// moved.
    pub(super) fn take(&self, batch: &mut RecordBatch) -> bool {
        for (buffer, batch_records) in self.buffers.iter().zip(&mut batch.0) {
            let mut records = buffer.records.wait_for_lock();
            if !records.is_empty() {
                // The swap gives the buffer the empty vectors of the batch, so their allocations
                // are reused.
                std::mem::swap(&mut *records, batch_records);
                buffer.bytes.store(0, Ordering::Relaxed);
            }
        }

        !batch.is_empty()
    }

    /// Notifies all waiting requests that their records can't be written now, so that they respond
    /// with 503. The records stay buffered, and are marked as withheld.
    pub(super) fn fail_waiters(&self) {
        for buffer in &self.buffers {
            buffer.records.wait_for_lock().fail_waiters();
        }
    }
}

/// A batch of records that are written together.
#[derive(Default)]
pub(super) struct RecordBatch([Records; BUFFERS]);

impl RecordBatch {
    pub(super) fn is_empty(&self) -> bool {
        self.0.iter().all(Records::is_empty)
    }

    /// Returns the number of records.
    pub(super) fn len(&self) -> usize {
        self.0.iter().map(|records| records.ends.len()).sum()
    }

    /// Returns an upper bound on the size of this batch in the audit log file, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        let text: usize = self.0.iter().map(|records| records.text.len()).sum();
        u64::try_from(text + LINE_OVERHEAD_BYTES * self.len()).unwrap_or(u64::MAX)
    }

    /// Iterates over the audit records, yielding each record's text and whether the client received
    /// the response.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], ResponseDelivery)> {
        self.0.iter().flat_map(Records::iter)
    }

    /// Notifies all waiting requests that the write failed. Their audit records stay in the batch,
    /// and are updated to show that the client received a 503.
    pub(super) fn fail_waiters(&mut self) {
        self.0.iter_mut().for_each(Records::fail_waiters);
    }

    /// Updates the audit records of requests that stopped waiting for the write, to show that the
    /// client received a 503.
    pub(super) fn mark_abandoned_as_withheld(&mut self) {
        for records in &mut self.0 {
            for (index, written) in &records.waiting {
                if written.is_closed() {
                    mark_withheld(&mut records.ends, *index);
                }
            }
        }
    }

    /// Notifies all waiting requests whether their records were written, and empties the batch.
    pub(super) fn end(&mut self, is_written: bool) {
        for records in &mut self.0 {
            records.end(is_written);
        }
    }
}

/// The audit records in one buffer. They are concatenated in `text`, without their `answer` fields.
#[derive(Default)]
struct Records {
    text: Vec<u8>,
    /// For each record, its end offset in `text` and whether the client got the response.
    ends: Vec<(usize, ResponseDelivery)>,
    /// Requests that are waiting for their audit record to be written, each with the record's
    /// index.
    waiting: Vec<(usize, oneshot::Sender<bool>)>,
    clock: TimestampFormatter,
}

impl Records {
    fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    fn push(
        &mut self,
        record: &RequestRecord<'_>,
        node: &[u8],
        written: Option<oneshot::Sender<bool>>,
    ) {
        // Discard any partial record left behind by a panic.
        let complete_bytes = self.ends.last().map_or(0, |(end, _)| *end);
        self.text.truncate(complete_bytes);

        line::request(&mut self.text, record, node, &mut self.clock);
        if let Some(written) = written {
            self.waiting.push((self.ends.len(), written));
        }
        self.ends.push((self.text.len(), record.answer));
    }

    fn iter(&self) -> impl Iterator<Item = (&[u8], ResponseDelivery)> {
        let mut from = 0;
        self.ends.iter().map(move |(end, answer)| {
            let text = self.text.get(from..*end).unwrap_or_default();
            from = *end;
            (text, *answer)
        })
    }

    fn fail_waiters(&mut self) {
        for (index, written) in self.waiting.drain(..) {
            // Ignore the error: the request has stopped waiting.
            let _ = written.send(false);
            mark_withheld(&mut self.ends, index);
        }
    }

    fn end(&mut self, is_written: bool) {
        for (_, written) in self.waiting.drain(..) {
            // Ignore the error: the request has stopped waiting.
            let _ = written.send(is_written);
        }

        self.ends.clear();
        self.text.clear();

        // Release the memory that an unusually large batch has allocated.
        self.text.shrink_to(KEPT_BYTES);
        self.ends.shrink_to(KEPT_RECORDS);
    }
}

/// Marks the audit record at `index` to show that the request succeeded but its response was
/// withheld. Only successful requests wait for the audit log.
fn mark_withheld(ends: &mut [(usize, ResponseDelivery)], index: usize) {
    if let Some((_, answer)) = ends.get_mut(index)
        && *answer == ResponseDelivery::Sent
    {
        *answer = ResponseDelivery::Withheld;
    }
}
