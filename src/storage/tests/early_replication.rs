//! Tests what Raft may do with an entry while this node's fsync of it is in progress.

use std::io;
use std::pin::pin;

use futures_util::FutureExt as _;
use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::*;

/// A disk whose fsyncs can be held. A held fsync sends a value, and continues when that is dropped.
#[derive(Default)]
struct HeldDisk(Mutex<Option<mpsc::UnboundedSender<oneshot::Sender<()>>>>);

impl DiskHooks for HeldDisk {
    fn before_fsync(&self, _: DiskFile) -> io::Result<()> {
        let (hold, released) = oneshot::channel();
        if let Some(holds) = self.0.lock().take() {
            holds.send(hold).expect("the test waits");
            // Ignore the error, which is how the channel closes.
            let _ = released.blocking_recv();
        }
        Ok(())
    }
}

/// Opens a storage with the committed entries 0 to 2, and holds its next fsync.
async fn storage_with_held_fsync(
    path: &Path,
) -> (Storage, mpsc::UnboundedReceiver<oneshot::Sender<()>>) {
    let disk = Arc::new(HeldDisk::default());
    let mut storage = open_with(path, Arc::<HeldDisk>::clone(&disk));
    storage
        .log
        .blocking_append(entries(1, 0..3))
        .await
        .expect("appended");

    let (holds, held) = mpsc::unbounded_channel();
    *disk.0.lock() = Some(holds);
    (storage, held)
}

#[tokio::test]
async fn an_entry_can_be_sent_but_not_applied_before_its_fsync() {
    let folder = tempfile::tempdir().expect("folder");
    let (mut storage, mut held) = storage_with_held_fsync(folder.path()).await;
    let log = &mut storage.log;

    let new = Entry {
        log_id: log_id(1, 3),
        payload: EntryPayload::Blank,
    };
    log.append([new.clone()], IOFlushed::noop())
        .await
        .expect("appended");
    let fsync = held.recv().await.expect("an fsync");
    assert_eq!(
        log.reader().try_get_log_entries(3..).await.expect("read"),
        [new]
    );

    // Earlier entries don't wait for this fsync.
    log.save_committed(Some(log_id(1, 2))).await.expect("saved");
    let mut commit = pin!(log.save_committed(Some(log_id(1, 3))));
    assert!(commit.as_mut().now_or_never().is_none());

    drop(fsync);
    commit.await.expect("saved");
}

#[tokio::test]
async fn a_membership_is_not_sent_before_its_fsync() {
    let folder = tempfile::tempdir().expect("folder");
    let (mut storage, mut held) = storage_with_held_fsync(folder.path()).await;

    let membership = Membership::new_with_defaults(vec![BTreeSet::from([1])], [2]);
    let demotion = Entry {
        log_id: log_id(1, 3),
        payload: EntryPayload::Membership(membership),
    };
    let mut append = pin!(storage.log.append([demotion], IOFlushed::noop()));
    let fsync = tokio::select! {
        _ = &mut append => panic!("the append has not waited"),
        fsync = held.recv() => fsync,
    };
    assert!(append.as_mut().now_or_never().is_none());

    drop(fsync);
    append.await.expect("appended");
}
