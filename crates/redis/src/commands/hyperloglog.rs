//! Commands on HyperLogLogs, which are distinct counters ([`stator_core::types`]).

use bytes::Bytes;
use futures_util::FutureExt;
use stator_core::object::Sketch;
use stator_core::types::{Document, Kind, Update};

use crate::Arity::AtLeast;
use crate::call::Call;
use crate::{Answer, Command, Failure, Keys, Reply};

pub(crate) const COMMANDS: &[Command] = &[
    Command::write("PFADD", AtLeast(2), "Adds items to a distinct counter", |call| {
        pfadd(call).boxed()
    }),
    Command::read("PFCOUNT", AtLeast(2), "Estimates a count", |call| pfcount(call).boxed())
        .keys(Keys::All),
    Command::write("PFMERGE", AtLeast(2), "Unites counters", |call| pfmerge(call).boxed())
        .keys(Keys::All),
];

async fn union(call: Call<'_>, names: &[Bytes]) -> Result<Sketch, Failure> {
    let mut all = Sketch::default();
    for name in names {
        let scope = call.db.budget().scope();
        let db = call.db.with_budget(&scope);
        if let Some(Document::Distinct(sketch)) =
            call.with_db(&db).document(name, Kind::Distinct).await?
        {
            scope.reserve(4 * (all.as_bytes().len() + sketch.as_bytes().len())).await?;
            all = all.union(&sketch);
        }
    }
    Ok(all)
}

/// `PFADD key item …`.
async fn pfadd(call: Call<'_>) -> Answer {
    let updated = call.update(call.arg(1), &Update::Observe(Sketch::of(call.rest(2)))).await?;
    Ok(Reply::flag(updated.before != updated.after))
}

/// `PFCOUNT key …`.
async fn pfcount(call: Call<'_>) -> Answer {
    Ok(Reply::count(union(call, call.rest(1)).await?.estimate() as usize))
}

/// `PFMERGE destination source …`.
async fn pfmerge(call: Call<'_>) -> Answer {
    let all = union(call, call.rest(2)).await?;
    call.update(call.arg(1), &Update::Observe(all)).await.map(|_| Reply::OK)
}
