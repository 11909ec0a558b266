//! Tests that only large data is processed on another thread.

use std::thread;

use keswick_base::limits::INLINE_BODY_BYTES_MAX;

use crate::offload_if_large;

#[tokio::test]
async fn only_large_data_goes_to_another_thread() {
    let test_thread = thread::current().id();
    let thread_for = async |bytes| {
        offload_if_large(bytes, || thread::current().id())
            .await
            .expect("done")
    };
    assert_eq!(thread_for(0).await, test_thread);
    assert_eq!(thread_for(INLINE_BODY_BYTES_MAX).await, test_thread);
    assert_ne!(thread_for(INLINE_BODY_BYTES_MAX + 1).await, test_thread);
}
