//! Client operations on typed objects.

use stator_core::object::{Cell, ObjectKey, Writer};
use stator_core::time::WallTime;
use stator_core::types::{Document, Tally, Update};
use stator_db::{Db, Error, Expiry, json};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TypedOperation {
    Read,
    Update(Update),
    Delete,
}

impl TypedOperation {
    pub(super) fn has_id(&self) -> bool {
        matches!(self, Self::Update(update) if update.has_tally())
    }

    /// Returns this update's tally, if any, which the client's next increment builds on.
    pub(super) const fn tally(&self) -> Option<Tally> {
        if let Self::Update(Update::Tally(tally)) = self { Some(*tally) } else { None }
    }

    pub(super) async fn execute(self, db: &Db<'_>, key: ObjectKey) -> Result<CallOutput, Error> {
        match self {
            Self::Read => return read(db, key).await,
            Self::Update(update) => drop(db.update(&key, &update, Expiry::Never).await?),
            Self::Delete => drop(db.delete(key, None).await?),
        }
        Ok(CallOutput::default())
    }
}

/// The result of a read. Empty for other operations.
#[derive(Debug, Default)]
pub(super) struct CallOutput {
    pub(super) value: Option<Document>,
    pub(super) is_folded: bool,
}

async fn read(db: &Db<'_>, key: ObjectKey) -> Result<CallOutput, Error> {
    let head = db.get_row(key.clone()).await?;
    let is_sum = |cell: &Cell| matches!(cell, Cell::Count(step) if step.writer == Writer::Folded);
    let is_folded = head.state.entries().iter().any(|entry| is_sum(&entry.cell));
    let state = db.load_full_value(&key, head).await?.state;
    let value = state.siblings().iter().find_map(|sibling| sibling.live(WallTime::default()));
    Ok(CallOutput { value: value.map(|value| json::read(&value.bytes)).transpose()?, is_folded })
}
