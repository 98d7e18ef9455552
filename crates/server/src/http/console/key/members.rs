//! Turns an edit of a set or map into an update of the members that the user has changed. A put of the whole value
//! would undo what other clients have changed since the page was rendered.

use std::collections::BTreeMap;

use bytes::Bytes;
use stator_client::human::name_list;
use stator_core::object::ObjectKey;
use stator_core::types::{Document, Update};
use stator_db::{Db, UpdateOutcome, json};

use super::super::confirm::OUTDATED;
use super::super::format;
use super::read::ObjectView;
use crate::http::problem::{Problem, kind};

/// The maximum number of characters of a member's name in an error.
const MAX_NAME_CHARS: usize = 80;

/// The JSON of a collection's members, before and after the user's edit.
#[derive(Clone, Copy)]
pub(super) struct Edit<'a> {
    pub(super) shown: &'a str,
    pub(super) entered: &'a str,
}

/// Writes the edit. Returns `None` if it changes nothing.
pub(super) async fn write(
    db: &Db<'_>,
    key: &ObjectKey,
    view: &ObjectView,
    edit: Edit<'_>,
) -> Result<Option<UpdateOutcome>, Problem> {
    let shown = parse(db, edit.shown).await?;
    let entered = parse(db, edit.entered).await?;
    let kind = shown.kind();
    let (Some(container), true) = (kind.container(), entered.kind() == kind) else {
        let detail = format!(
            "the key holds a {kind}, but the text is a {}, so nothing was written: to change its \
             type, delete the key first",
            entered.kind()
        );
        return Err(Problem::new(kind::WRONG_TYPE, detail));
    };
    if entered == shown {
        return Ok(None);
    }
    let mut values = view.versions.iter().map(|version| &version.value);
    let Some(value) = values.find(|value| json::kind_of(value) == Some(kind)) else {
        let detail = format!("the {kind} was deleted or replaced, so nothing was written");
        return Err(Problem::new(OUTDATED, detail));
    };
    let update = difference(&shown, &entered);
    // A set's members have no values that could be overwritten.
    if let Update::Fields(changes) | Update::Scores(changes) = &update {
        let names: Vec<Bytes> = changes.keys().cloned().collect();
        let current = db.members(key, kind, &names).await.map_err(Problem::from_read)?;
        // Like the other two, it goes through JSON, which may spell a score differently.
        let current = json::write(&current.unwrap_or(Document::empty(container)));
        check_conflicts(&update, &difference(&shown, &parse(db, &current).await?))?;
    }
    let outcome = db.update(key, &update, value.metadata.expires_at.into()).await;
    outcome.map(Some).map_err(Problem::from_write)
}

async fn parse(db: &Db<'_>, text: &str) -> Result<Document, Problem> {
    db.parse(text.as_bytes(), json::read).await.map_err(Problem::from_write)
}

/// The update that turns `old` into `new`, and names as little as it can.
fn difference(old: &Document, new: &Document) -> Update {
    match (old, new) {
        (Document::Set(old), Document::Set(new)) => {
            let changed = old.symmetric_difference(new);
            Update::Members(changed.map(|name| (name.clone(), new.contains(name))).collect())
        }
        (Document::Sorted(old), Document::Sorted(new)) => {
            let set_score =
                |_: Option<&Bytes>, score: &Bytes| Update::Set(Document::Register(score.clone()));
            Update::Scores(changed_members(old, new, set_score))
        }
        (Document::Map(old), Document::Map(new)) => {
            Update::Fields(changed_members(old, new, |old, new| match old {
                Some(old) => difference(old, new),
                None => Update::Set(new.clone()),
            }))
        }
        _ => Update::Set(new.clone()),
    }
}

fn changed_members<T: PartialEq>(
    old: &BTreeMap<Bytes, T>,
    new: &BTreeMap<Bytes, T>,
    to_update: impl Fn(Option<&T>, &T) -> Update,
) -> BTreeMap<Bytes, Option<Update>> {
    let changed = old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name));
    let update = |name: &Bytes| new.get(name).map(|value| to_update(old.get(name), value));
    changed.map(|name| (name.clone(), update(name))).collect()
}

/// Fails if the user's update would overwrite a value that their page didn't show.
fn check_conflicts(ours: &Update, theirs: &Update) -> Result<(), Problem> {
    let names = conflicts(ours, theirs);
    if names.is_empty() {
        return Ok(());
    }
    let shorten = |name: &Bytes| format::truncate(&json::text(name), MAX_NAME_CHARS).to_owned();
    let detail = format!(
        "nothing was written, since the edit would overwrite what the page didn't show, in: {}",
        name_list(names.into_iter().map(shorten))
    );
    Err(Problem::new(OUTDATED, detail))
}

/// The members that two updates of the same value change in different ways.
fn conflicts<'a>(ours: &'a Update, theirs: &Update) -> Vec<&'a Bytes> {
    let (Update::Fields(ours) | Update::Scores(ours)) = ours else { return Vec::new() };
    let (Update::Fields(theirs) | Update::Scores(theirs)) = theirs else { return Vec::new() };
    let is_conflict = |name: &&Bytes| match (&ours[*name], theirs.get(*name)) {
        (_, None) | (Some(Update::Members(_)), Some(Some(Update::Members(_)))) => false,
        (Some(ours @ Update::Fields(_)), Some(Some(theirs @ Update::Fields(_)))) => {
            !conflicts(ours, theirs).is_empty()
        }
        (ours, Some(theirs)) => ours != theirs,
    };
    ours.keys().filter(is_conflict).collect()
}

#[cfg(test)]
mod tests;
