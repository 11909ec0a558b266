//! Tests ordering, group commit and failures of the disk thread.

use std::sync::Mutex;
use std::sync::mpsc::{Receiver, Sender, channel};

use keswick_base::tasks::task;

use super::*;
use crate::db::{SledEngine, make_files_durable};
use crate::dir::DataDir;
use crate::log::table::put;

/// Disk hooks that announce each fsync and block it until the test releases it.
struct FsyncGateHooks {
    fsync_started: Sender<()>,
    fsync_results: Mutex<Receiver<io::Result<()>>>,
}

impl DiskHooks for FsyncGateHooks {
    fn before_fsync(&self, _file: DiskFile) -> io::Result<()> {
        self.fsync_started.send(()).expect("test");
        self.fsync_results
            .lock()
            .expect("lock")
            .recv()
            .expect("test")
    }
}

struct GatedDisk {
    _folder: tempfile::TempDir,
    disk: Disk,
    fsync_started: Receiver<()>,
    fsync_result_sender: Sender<io::Result<()>>,
}

fn start_gated_disk() -> GatedDisk {
    let folder = tempfile::tempdir().expect("folder");
    let dir = DataDir::open(folder.path()).expect("dir");
    let (started_sender, fsync_started) = channel();
    let (fsync_result_sender, fsync_results) = channel();
    let gate = FsyncGateHooks {
        fsync_started: started_sender,
        fsync_results: Mutex::new(fsync_results),
    };
    make_files_durable(&dir).expect("a directory");
    let mirror = LogMirror::new(dir.database(), None);
    let db = DurableDb::open(Arc::new(SledEngine), dir).expect("db");
    let disk = Disk::start(db, mirror, Arc::new(gate), BlockingJobs::default()).expect("disk");
    GatedDisk {
        _folder: folder,
        disk,
        fsync_started,
        fsync_result_sender,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_that_arrive_during_an_fsync_share_the_next_one() {
    let gated = start_gated_disk();
    let disk = gated.disk.clone();
    let first = task::spawn(async move { disk.barrier().await });
    gated.fsync_started.recv().expect("first fsync");

    let mut receivers = Vec::new();
    for number in 0..20_u8 {
        let (sender, receiver) = oneshot::channel();
        let (written, _) = oneshot::channel();
        let job = Job {
            work: Box::new(move |tables| put(&tables.meta, &[number], b"x")),
            written,
            durable: Some(Box::new(move |outcome| sender.send(outcome).expect("test"))),
        };
        assert!(gated.disk.jobs.try_send(job).is_ok());
        receivers.push(receiver);
    }

    assert!(!first.is_finished());
    gated.fsync_result_sender.send(Ok(())).expect("thread");
    first.await.expect("task").expect("durable");

    gated.fsync_started.recv().expect("second fsync");
    for receiver in &mut receivers {
        assert!(
            receiver.try_recv().is_err(),
            "acknowledged before its fsync"
        );
    }

    gated.fsync_result_sender.send(Ok(())).expect("thread");
    for receiver in receivers {
        receiver.await.expect("a result").expect("durable");
    }
    assert_eq!(gated.disk.metrics().load().syncs, 2);

    gated.fsync_result_sender.send(Ok(())).expect("thread");
    gated.disk.close().await.expect("close");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_fsync_fails_the_storage_permanently() {
    let gated = start_gated_disk();
    gated
        .fsync_result_sender
        .send(Err(io::ErrorKind::StorageFull.into()))
        .expect("thread");
    let result = gated
        .disk
        .write_durably(|tables| put(&tables.meta, b"a", b"x"))
        .await;
    assert!(matches!(result, Err(DbError::Io { .. })), "{result:?}");

    // The next fsync would succeed, but must not be attempted.
    gated.fsync_result_sender.send(Ok(())).expect("thread");
    let result = gated.disk.barrier().await;
    assert!(matches!(result, Err(DbError::Failed(_))), "{result:?}");
    let result = gated
        .disk
        .write(|tables| put(&tables.meta, b"b", b"x"))
        .await;
    assert!(matches!(result, Err(DbError::Failed(_))), "{result:?}");
    let result = gated.disk.write_on_state_thread("write", |_| Ok(())).await;
    assert!(matches!(result, Err(DbError::Failed(_))), "{result:?}");
    assert_eq!(gated.disk.metrics().load().syncs, 1);

    let read = gated
        .disk
        .read("read", |tables| tables.meta.get(b"b"))
        .await;
    assert_eq!(read.expect("still readable"), None);

    assert!(gated.disk.watch_failure().borrow().is_some());
    assert!(matches!(gated.disk.close().await, Err(DbError::Failed(_))));
    assert!(matches!(
        gated.disk.barrier().await,
        Err(DbError::Failed(_))
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_the_database_fails_the_storage() {
    let gated = start_gated_disk();
    let result = gated.disk.write(|_| panic!("as sled does")).await;
    assert!(matches!(result, Err(DbError::Panicked(_))), "{result:?}");
    assert!(gated.disk.ensure_healthy().is_err());
    assert!(gated.disk.close().await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn operations_after_close_return_the_closed_error() {
    let gated = start_gated_disk();
    gated.fsync_result_sender.send(Ok(())).expect("thread");
    gated.disk.close().await.expect("close");
    gated.disk.close().await.expect("close again");
    assert!(matches!(gated.disk.barrier().await, Err(DbError::Closed)));
    let read = gated.disk.read("read", |_| Ok(())).await;
    assert!(matches!(read, Err(DbError::Closed)));
}
