//! Tests ordering, group commit and failures of the disk thread.

use std::sync::Mutex;
use std::sync::mpsc::{Receiver, Sender, channel};

use keswick_base::tasks::task;

use super::*;
use crate::db::SledEngine;
use crate::db::make_files_durable;
use crate::dir::DataDir;
use crate::log::table::put;

/// Disk hooks that announce each fsync and block it until the test releases it.
struct FsyncGateHooks {
    begun: Sender<()>,
    released: Mutex<Receiver<io::Result<()>>>,
}

impl DiskHooks for FsyncGateHooks {
    fn before_fsync(&self, _file: DiskFile) -> io::Result<()> {
        self.begun.send(()).expect("test");
        self.released.lock().expect("lock").recv().expect("test")
    }
}

struct GatedDisk {
    _folder: tempfile::TempDir,
    disk: Disk,
    begun: Receiver<()>,
    release: Sender<io::Result<()>>,
}

fn start_gated_disk() -> GatedDisk {
    let folder = tempfile::tempdir().expect("folder");
    let dir = DataDir::open(folder.path()).expect("dir");
    let (begun_sender, begun) = channel();
    let (release, released) = channel();
    let gate = FsyncGateHooks {
        begun: begun_sender,
        released: Mutex::new(released),
    };
    make_files_durable(&dir).expect("a directory");
    let mirror = LogMirror::new(dir.database(), None);
    let db = DurableDb::open(Arc::new(SledEngine), dir).expect("db");
    let disk = Disk::start(db, mirror, Arc::new(gate), BlockingJobs::default()).expect("disk");
    GatedDisk {
        _folder: folder,
        disk,
        begun,
        release,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_that_come_during_an_fsync_share_the_next_one() {
    let gated = start_gated_disk();
    let disk = gated.disk.clone();
    let first = task::spawn(async move { disk.barrier().await });
    gated.begun.recv().expect("first fsync");

    let mut waiting = Vec::new();
    for number in 0..20_u8 {
        let (done, wait) = oneshot::channel();
        let (written, _) = oneshot::channel();
        let job = Job {
            work: Box::new(move |tables| put(&tables.meta, &[number], b"x")),
            written,
            durable: Some(Box::new(move |outcome| done.send(outcome).expect("test"))),
        };
        assert!(gated.disk.jobs.try_send(job).is_ok());
        waiting.push(wait);
    }

    assert!(!first.is_finished());
    gated.release.send(Ok(())).expect("thread");
    first.await.expect("task").expect("durable");

    gated.begun.recv().expect("second fsync");
    for wait in &mut waiting {
        assert!(wait.try_recv().is_err(), "acknowledged before its fsync");
    }

    gated.release.send(Ok(())).expect("thread");
    for wait in waiting {
        wait.await.expect("told").expect("durable");
    }
    assert_eq!(gated.disk.figures().load().syncs, 2);

    gated.release.send(Ok(())).expect("thread");
    gated.disk.close().await.expect("close");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_fsync_fails_the_storage_permanently() {
    let gated = start_gated_disk();
    gated
        .release
        .send(Err(io::ErrorKind::StorageFull.into()))
        .expect("thread");
    let failed = gated
        .disk
        .write_durably(|tables| put(&tables.meta, b"a", b"x"))
        .await;
    assert!(matches!(failed, Err(DbError::Io { .. })), "{failed:?}");

    // The next fsync would succeed, but must not be attempted.
    gated.release.send(Ok(())).expect("thread");
    let refused = gated.disk.barrier().await;
    assert!(matches!(refused, Err(DbError::Failed(_))), "{refused:?}");
    let refused = gated
        .disk
        .write(|tables| put(&tables.meta, b"b", b"x"))
        .await;
    assert!(matches!(refused, Err(DbError::Failed(_))), "{refused:?}");
    let refused = gated.disk.write_on_state_thread("write", |_| Ok(())).await;
    assert!(matches!(refused, Err(DbError::Failed(_))), "{refused:?}");
    assert_eq!(gated.disk.figures().load().syncs, 1);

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
    let failed = gated.disk.write(|_| panic!("as sled does")).await;
    assert!(matches!(failed, Err(DbError::Panicked(_))), "{failed:?}");
    assert!(gated.disk.ensure_healthy().is_err());
    assert!(gated.disk.close().await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn operations_after_close_return_the_closed_error() {
    let gated = start_gated_disk();
    gated.release.send(Ok(())).expect("thread");
    gated.disk.close().await.expect("close");
    gated.disk.close().await.expect("close again");
    assert!(matches!(gated.disk.barrier().await, Err(DbError::Closed)));
    let read = gated.disk.read("read", |_| Ok(())).await;
    assert!(matches!(read, Err(DbError::Closed)));
}
