//! The calls of a client of typed objects.

use stator_core::object::{Cell, ObjectKey, Writer};
use stator_core::time::WallTime;
use stator_core::types::{Document, Tally, Update};
use stator_db::{Db, Error, Expiry, json};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Wish {
    Read,
    Update(Update),
    Delete,
}

impl Wish {
    pub(super) fn has_id(&self) -> bool {
        matches!(self, Self::Update(update) if update.has_tally())
    }

    /// The tally with which a client can go on.
    pub(super) const fn tally(&self) -> Option<Tally> {
        if let Self::Update(Update::Tally(tally)) = self { Some(*tally) } else { None }
    }

    pub(super) async fn execute(self, db: &Db<'_>, key: ObjectKey) -> Result<Shown, Error> {
        match self {
            Self::Read => return read(db, key).await,
            Self::Update(update) => drop(db.update(&key, &update, Expiry::Never).await?),
            Self::Delete => drop(db.delete(key, None).await?),
        }
        Ok(Shown::default())
    }
}

/// What a read has found.
#[derive(Debug, Default)]
pub(super) struct Shown {
    pub(super) value: Option<Document>,
    pub(super) is_folded: bool,
}

async fn read(db: &Db<'_>, key: ObjectKey) -> Result<Shown, Error> {
    let head = db.get_row(key.clone()).await?;
    let is_sum = |cell: &Cell| matches!(cell, Cell::Count(step) if step.writer == Writer::Folded);
    let is_folded = head.state.entries().iter().any(|entry| is_sum(&entry.cell));
    let whole = db.load_full_value(&key, head).await?.state;
    let value = whole.siblings().iter().find_map(|sibling| sibling.live(WallTime::default()));
    Ok(Shown { value: value.map(|value| json::read(&value.bytes)).transpose()?, is_folded })
}
