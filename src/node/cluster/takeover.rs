//! Carries out a prepared [takeover](keswick_state_machine::Sites) when the node starts.
//!
//! An operator prepares the takeover on a stopped node. At its next start, the node confirms that
//! the takeover is still safe, makes itself the only voter in a copy of its data, and replaces its
//! data with that copy.

use keswick_base::secret::Key256;
use keswick_base::tasks::task::spawn_blocking;
use keswick_raft::{MemberAccess, Settings, confirm_takeover, recover_node};
use keswick_storage::{DataDirCopy, PreparedTakeover, Storage};

use super::open_storage;
use crate::error::NodeError;

/// Returns the storage with which the node starts. It is unchanged unless a takeover is prepared
/// and still safe.
pub(super) async fn take_over_if_prepared(
    mut storage: Storage,
    settings: &Settings,
    authority_seeds: &[Key256],
) -> Result<Storage, NodeError> {
    let path = storage.handle.directory().to_owned();
    let Some(prepared) = PreparedTakeover::read(&path).map_err(failed)? else {
        return Ok(storage);
    };

    tracing::warn!("a takeover is prepared; asking the other members whether it is still safe");
    let access = MemberAccess {
        authority_seeds,
        settings,
        connector: None,
    };
    let Some(survivors) = confirm_takeover(prepared, &mut storage, &access)
        .await
        .map_err(failed)?
    else {
        return Ok(storage);
    };

    storage.handle.close().await.map_err(failed)?;
    drop(storage);

    let original = path.clone();
    let open_copy = move || {
        let copy = DataDirCopy::create(&original).map_err(failed)?;
        let (storage, _) = Storage::open_for_recovery(copy.path()).map_err(failed)?;
        Ok::<_, NodeError>((copy, storage))
    };
    let (copy, storage) = spawn_blocking(open_copy).await.map_err(failed)??;

    recover_node(storage, settings.member(), &survivors, authority_seeds)
        .await
        .map_err(failed)?;
    spawn_blocking(|| copy.replace_original())
        .await
        .map_err(failed)?
        .map_err(failed)?;

    tracing::warn!("this node has taken over from the other site");
    let (storage, _level_age) = open_storage(path).await?;
    Ok(storage)
}

fn failed(error: impl std::fmt::Display) -> NodeError {
    NodeError::Cluster(format!(
        "failed to take over: {error}. Start the node again, or run 'kes cluster site take-over \
         --cancel'"
    ))
}
