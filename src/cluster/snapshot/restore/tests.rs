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
    let began = Instant::now();
    let watch = task::spawn(discard_upload_when_idle(Arc::downgrade(&slot), 1));
    let most = RESTORE_IDLE_TIMEOUT / 3 * 2;
    // Each chunk resets the timeout.
    tokio::task::yield_now().await;
    tokio::time::advance(most).await;
    let taken = slot
        .lock()
        .await
        .as_mut()
        .map(|upload| upload.write_chunk(0, b"piece"));
    assert!(matches!(taken, Some(Ok(()))));
    watch.await.expect("an end");
    assert!(slot.lock().await.is_none());
    assert_eq!(
        began.elapsed().as_secs(),
        (most + RESTORE_IDLE_TIMEOUT).as_secs()
    );
}

#[tokio::test(start_paused = true)]
async fn the_idle_timer_of_an_upload_does_not_discard_the_next_upload() {
    let slot = slot(2);
    discard_upload_when_idle(Arc::downgrade(&slot), 1).await;
    assert!(slot.lock().await.is_some());
    let gone = Arc::downgrade(&slot);
    drop(slot);
    discard_upload_when_idle(gone, 2).await;
}
