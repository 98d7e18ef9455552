//! Commands on HyperLogLogs, which are distinct counters ([`stator_core::types`]).

use bytes::Bytes;
use futures_util::FutureExt;
use stator_core::object::Sketch;
use stator_core::types::{Document, Kind, Update};

use super::multi_key;
use crate::Arity::AtLeast;
use crate::call::Call;
use crate::{Command, CommandResult, Failure, KeySpec, Reply};

pub(crate) const COMMANDS: &[Command] = &[
    Command::write("PFADD", AtLeast(2), "Adds items to a distinct counter", |call| {
        pfadd(call).boxed()
    }),
    Command::read("PFCOUNT", AtLeast(2), "Estimates a count", |call| pfcount(call).boxed())
        .keys(KeySpec::All),
    Command::write("PFMERGE", AtLeast(2), "Merges distinct counters", |call| pfmerge(call).boxed())
        .keys(KeySpec::All),
];

async fn union(call: Call<'_>, names: &[Bytes]) -> Result<Sketch, Failure> {
    multi_key::check_sources(names)?;
    let mut merged = Sketch::default();
    for name in names {
        let scope = call.db.budget().scope();
        let db = call.db.with_budget(&scope);
        if let Some(Document::Distinct(sketch)) =
            call.with_db(&db).document(name, Kind::Distinct).await?
        {
            scope.reserve(4 * (merged.as_bytes().len() + sketch.as_bytes().len())).await?;
            merged = merged.union(&sketch);
        }
    }
    Ok(merged)
}

/// `PFADD key item …`.
async fn pfadd(call: Call<'_>) -> CommandResult {
    let outcome = call.update(call.arg(1), &Update::Observe(Sketch::of(call.args_from(2)))).await?;
    Ok(Reply::flag(outcome.before != outcome.after))
}

/// `PFCOUNT key …`.
async fn pfcount(call: Call<'_>) -> CommandResult {
    Ok(Reply::count(union(call, call.args_from(1)).await?.estimate() as usize))
}

/// `PFMERGE destination source …`.
async fn pfmerge(call: Call<'_>) -> CommandResult {
    multi_key::check_sources(call.args_from(2))?;
    for source in call.args_from(2) {
        call.find(source).await?.require_whole()?;
    }
    let merged = union(call, call.args_from(2)).await?;
    call.update(call.arg(1), &Update::Observe(merged)).await.map(|_| Reply::OK)
}
