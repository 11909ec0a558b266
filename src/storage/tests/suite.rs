//! Runs openraft's storage test suite against this storage.

use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use crate::{LogStore, NoopDiskHooks, StateStore, Storage, TypeConfig};

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateStore, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateStore), StorageError<TypeConfig>> {
        let folder = tempfile::tempdir().expect("folder");
        let storage = Storage::open(folder.path(), Arc::new(NoopDiskHooks)).expect("storage");
        Ok((folder, storage.log.lenient(), storage.state.lenient()))
    }
}

#[tokio::test]
async fn the_storage_passes_the_openraft_test_suite() {
    Suite::test_all(Builder).await.expect("suite");
}
