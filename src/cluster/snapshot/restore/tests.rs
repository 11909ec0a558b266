//! Tests of the idle timeout of uploads.

use keswick_base::tasks::task;

use super::*;

fn slot(id: RestoreId) -> Arc<UploadSlot> {
    let file = tempfile::tempfile().expect("a file");
    Arc::new(Mutex::new(Some(Upload::new(
        id,
        file,
        keswick_base::disk_budget::DiskBudget::default(),
    ))))
}

#[tokio::test(start_paused = true)]
async fn an_idle_upload_is_discarded() {
    let slot = slot(1);
    let started_at = Instant::now();
    let idle_timer = task::spawn(discard_upload_when_idle(Arc::downgrade(&slot), 1));
    let pause = RESTORE_IDLE_TIMEOUT / 3 * 2;
    // Each chunk resets the timeout.
    tokio::task::yield_now().await;
    tokio::time::advance(pause).await;
    let result = slot
        .lock()
        .await
        .as_mut()
        .map(|upload| upload.write_chunk(0, b"piece"));
    assert!(matches!(result, Some(Ok(()))));
    idle_timer.await.expect("no panic");
    assert!(slot.lock().await.is_none());
    assert_eq!(
        started_at.elapsed().as_secs(),
        (pause + RESTORE_IDLE_TIMEOUT).as_secs()
    );
}

#[tokio::test(start_paused = true)]
async fn the_idle_timer_of_an_upload_does_not_discard_the_next_upload() {
    let slot = slot(2);
    discard_upload_when_idle(Arc::downgrade(&slot), 1).await;
    assert!(slot.lock().await.is_some());
    let dropped_slot = Arc::downgrade(&slot);
    drop(slot);
    discard_upload_when_idle(dropped_slot, 2).await;
}
