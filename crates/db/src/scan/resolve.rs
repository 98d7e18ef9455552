//! Finalises a merged page for the client. If the replicas' outlines don't determine a key's state, it is
//! resolved with a strict get (safety rule 26).

use std::collections::BTreeSet;

use futures_util::future::join_all;
use stator_core::object::{Key, ObjectState};
use stator_core::protocol::request::{ListEntry, RequestError};
use stator_core::quorum::{QuorumMode, QuorumSettings};

use crate::typed::TypedObject;
use crate::{Db, Error, outline};

const MAX_IN_FLIGHT: usize = 32;

/// An approximate limit on the total size of the states read concurrently.
const MAX_BYTES_IN_FLIGHT: u64 = 4 << 20;

pub(crate) async fn resolve(
    db: &Db<'_>,
    entries: &mut [ListEntry],
    disputed: &BTreeSet<Key>,
) -> Result<(), Error> {
    if !disputed.is_empty() {
        let entries =
            entries.iter_mut().filter(|entry| disputed.contains(entry.key.key())).collect();
        Box::pin(read_all(db, entries)).await?;
    }
    for entry in entries {
        entry.outline = outline(std::mem::take(&mut entry.outline), entry.is_emptied);
    }
    Ok(())
}

async fn read_all(db: &Db<'_>, mut entries: Vec<&mut ListEntry>) -> Result<(), Error> {
    let unrestricted = db.node.unrestricted();
    let mut db = db.clone();
    if let Some(node) = &unrestricted {
        db.node = &**node;
    }
    let max_entry_bytes = entries.iter().map(|entry| entry.bytes).max().unwrap_or(0);
    let concurrency =
        ((MAX_BYTES_IN_FLIGHT / max_entry_bytes.max(1)) as usize).clamp(1, MAX_IN_FLIGHT);
    for batch in entries.chunks_mut(concurrency) {
        let reads: Vec<_> = batch.iter_mut().map(|entry| read(&db, entry)).collect();
        let results = join_all(reads).await;
        for (entry, result) in batch.iter_mut().zip(results) {
            match result {
                // The rest of the batch may have used all of the node's request slots.
                Err(Error::Request(RequestError::Overloaded)) => read(&db, entry).await?,
                result => result?,
            }
        }
    }
    Ok(())
}

async fn read(db: &Db<'_>, entry: &mut ListEntry) -> Result<(), Error> {
    let quorum = if entry.key.bucket().is_strong() {
        QuorumSettings::default()
    } else {
        QuorumSettings { mode: Some(QuorumMode::Strict), ..db.quorum }
    };
    let scope = db.budget.scope();
    let db = db.with_budget(&scope).with_quorum(quorum);
    let object = TypedObject::read(&db, &entry.key).await?;
    entry.is_emptied = object.is_empty_collection().await?;
    // Copy the outline, since its metadata would otherwise keep the whole value in memory.
    let copy = ObjectState::decode(&object.reply.state.outline().encode());
    entry.outline = copy.map_err(|error| RequestError::Damaged(error.to_string()))?;
    Ok(())
}
