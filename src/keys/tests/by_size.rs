//! Tests that only large data is processed on another thread.

use std::thread;

use keswick_base::limits::INLINE_BODY_BYTES_MAX;

use crate::offload_if_large;

#[tokio::test]
async fn only_large_data_goes_to_another_thread() {
    let here = thread::current().id();
    let thread = async |bytes| {
        offload_if_large(bytes, || thread::current().id())
            .await
            .expect("done")
    };
    assert_eq!(thread(0).await, here);
    assert_eq!(thread(INLINE_BODY_BYTES_MAX).await, here);
    assert_ne!(thread(INLINE_BODY_BYTES_MAX + 1).await, here);
}
