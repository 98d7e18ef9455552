//! The routes of the HTTP API.
//!
//! Routes whose path ends in a bucket or a key match only its beginning. They parse the rest
//! themselves, from the raw bytes ([`crate::http::path`]).

use std::sync::Arc;

use axum::Router;
use axum::body::HttpBody;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::{MethodRouter, any};
use futures_util::future::BoxFuture;
use stator_core::access;
use stator_db::Resources;

use crate::access::{Caller, Needs};
use crate::freeze::Arrival;
use crate::http::front::Shared;
use crate::http::guard::{self, RouteClass};
use crate::http::problem::{Answer, Intent, Problem, kind};
use crate::http::sign_in::Peer;
use crate::http::{
    backup, batch, body, bucket, changes, cluster, console, health, kv, locate, metrics, ndjson,
    node, openapi, replica, rescue, sign_in, staleness, stored, top, users,
};
use crate::memory::{Charged, Workspace};
use crate::workers;

pub(super) fn of(front: &Shared) -> Router {
    let mut router = Router::new();
    for (patterns, rule, handler) in routes() {
        for pattern in patterns {
            router = router.route(pattern, route(rule, Arc::clone(&handler)));
        }
    }
    let everybody = front.of(Caller::Anonymous, None);
    router.fallback(route(USE, inline(no_such_path))).with_state(everybody)
}

/// The routes: patterns of paths, who may send requests, and what answers them. A test requires a description of
/// each ([`crate::http::openapi`]).
fn routes() -> Vec<(&'static [&'static str], Rule, Handler)> {
    vec![
        (&["/v1/kv/", "/v1/kv/{*name}"], USE, inline(kv::answer)),
        (&["/v1/batch"], USE, offloaded(batch::answer)),
        (&["/v1/buckets"], USE, offloaded(bucket::list::answer)),
        (&["/v1/buckets/", "/v1/buckets/{*bucket}"], BUCKETS, offloaded(bucket::answer)),
        (&["/v1/changes/", "/v1/changes/{*bucket}"], USE, inline(changes::answer)),
        (&["/v1/stored"], USE, offloaded(stored::buckets)),
        (&["/v1/stored/", "/v1/stored/{*bucket}"], USE, offloaded(stored::level)),
        (&["/v1/locate/", "/v1/locate/{*name}"], USE, offloaded(locate::answer)),
        (&["/v1/members"], USE, offloaded(cluster::members::answer)),
        (&["/v1/users"], CLUSTER, offloaded(users::all)),
        (&["/v1/users/{name}"], CLUSTER, offloaded(users::one)),
        (&["/v1/backup"], BACKUP_OR_RESTORE, offloaded(backup::settings)),
        (&["/v1/backup/complete"], BACKUP, offloaded(backup::complete)),
        (&["/v1/backup/{partition}"], BACKUP, offloaded(backup::replica)),
        (&["/v1/cluster"], MONITOR, offloaded(cluster::status)),
        (&["/v1/cluster/stage"], CLUSTER, offloaded(cluster::stage)),
        (&["/v1/cluster/plan"], MONITOR, offloaded(cluster::plan)),
        (&["/v1/cluster/commit"], CLUSTER, offloaded(cluster::commit)),
        (&["/v1/cluster/discard"], CLUSTER, offloaded(cluster::discard)),
        (&["/v1/cluster/recover"], CLUSTER, offloaded(cluster::recover)),
        (&["/v1/cluster/make-strong"], CLUSTER, offloaded(bucket::make_strong)),
        (&["/v1/cluster/rescue"], CLUSTER, offloaded(rescue::answer)),
        (&["/v1/cluster/top"], CLUSTER, offloaded(top::answer)),
        (&["/v1/cluster/staleness"], MONITOR, offloaded(staleness::answer)),
        (&["/v1/node"], MONITOR, offloaded(node::answer)),
        (&["/v1/node/history"], MONITOR, offloaded(node::history::answer)),
        (&["/v1/node/stored"], USE, offloaded(stored::part)),
        (&["/v1/replica/", "/v1/replica/{*name}"], USE, offloaded(replica::answer)),
        (&["/livez"], ANYBODY, inline(health::livez)),
        (&["/readyz"], ANYBODY, inline(health::readyz)),
        (&["/metrics"], MONITOR, offloaded(metrics::answer)),
        (&["/openapi.json"], USE, offloaded(openapi::answer)),
        (&["/"], PAGES, offloaded(console::home)),
        (&["/console", "/console/", "/console/{*page}"], PAGES, offloaded(console::answer)),
    ]
}

/// Who may send requests to a route.
#[derive(Clone, Copy, Debug)]
struct Rule {
    /// For a request that reads, and for one that changes something.
    class: [RouteClass; 2],
    /// What users need for the same two. What depends on a key is checked where the key is known.
    needs: [Needs; 2],
}

const USE: Rule = Rule { class: [RouteClass::Data, RouteClass::Data], needs: [Needs::User; 2] };
/// Pages lead those who have not signed in to the page where they can.
const PAGES: Rule = Rule { needs: [Needs::Nothing; 2], ..USE };
const ANYBODY: Rule =
    Rule { class: [RouteClass::Probe, RouteClass::Probe], needs: [Needs::Nothing; 2] };
/// Reading the cluster's state is ordinary use; changing the cluster is administration.
const BUCKETS: Rule =
    Rule { class: [RouteClass::Data, RouteClass::Admin], needs: [Needs::User; 2] };
const MONITOR: Rule = Rule { needs: [Needs::Cluster(access::Permission::Monitor); 2], ..BUCKETS };
const CLUSTER: Rule = Rule { needs: [Needs::Cluster(access::Permission::Cluster); 2], ..BUCKETS };
/// Without users, whoever may take a backup may also report it.
const BACKUP: Rule = Rule { needs: [Needs::Cluster(access::Permission::Backup); 2], ..USE };
const BACKUP_OR_RESTORE: Rule = Rule { needs: [BACKUP.needs[0], CLUSTER.needs[1]], ..CLUSTER };

/// What answers the requests of a route. It has the same type for all routes, so that everything around it
/// is compiled once.
type Handler =
    Arc<dyn Fn(Shared, Request) -> BoxFuture<'static, (Answer, Arc<Workspace>)> + Send + Sync>;

/// Runs an answer on the thread of its connection, until its work turns out to be long.
fn inline<F>(answer: fn(Shared, Request) -> F) -> Handler
where
    F: Future<Output = Answer> + Send + 'static,
{
    Arc::new(move |front, mut request| {
        let arrival = request.extensions_mut().remove::<Arrival>();
        Box::pin(front.execute_since(arrival, None, move |front| Box::pin(answer(front, request))))
    })
}

/// The same on the API's own runtime.
fn offloaded<F>(answer: fn(Shared, Request) -> F) -> Handler
where
    F: Future<Output = Answer> + Send + 'static,
{
    let inline = inline(answer);
    Arc::new(move |front, request| {
        let (runtime, work) = (front.runtime.clone(), inline(front, request));
        Box::pin(async move { workers::run_on(&runtime, work).await })
    })
}

/// Handles a request to a route: checks whether it is allowed, answers it, and describes errors in
/// the terms of a read or of a write. All of this happens under the request's id.
fn route(rule: Rule, handler: Handler) -> MethodRouter<Shared> {
    any(async move |State(everybody): State<Shared>, request: Request| -> Response {
        let method = request.method().clone();
        let tag = everybody.requests.tag(request.headers());
        let answered = tag.scope(async {
            guard::check_one_host(&request)?;
            let index = usize::from(Intent::of(&method) != Intent::Read);
            let (class, needs) = (rule.class[index], rule.needs[index]);
            let is_enforced = everybody.backend.view().access.is_enforced();
            guard::check(&everybody.config, &request, (class, is_enforced))?;
            let peer = request.extensions().get::<Peer>().copied();
            let said = (request.uri().path(), request.headers());
            // A probe that still sends an old token must not report a healthy node as failed.
            let front = match class {
                RouteClass::Probe => Shared::clone(&everybody),
                _ => sign_in::front_of(&everybody, peer, said).await?,
            };
            front.client.may(needs).map_err(|denied| Problem::from(&denied))?;
            check_abandoned(&front, class, &request)?;
            let wants_end_mark = ndjson::wants_end_mark(request.headers());
            let (answer, workspace) = handler(front, request).await;
            let answer = if wants_end_mark { answer.map(ndjson::with_end_mark) } else { answer };
            charged(answer?, workspace, Intent::of(&method)).await
        });
        let answered = answered.await;
        everybody.requests.close(tag, &method, answered)
    })
}

/// Refuses an administrative change, such as a drop, that has waited through a freeze. Writes of objects are checked one by
/// one, against their own timeouts.
fn check_abandoned(front: &Shared, class: RouteClass, request: &Request) -> Result<(), Problem> {
    let is_form = !request.method().is_safe() && request.uri().path().starts_with("/console");
    if (class == RouteClass::Admin || is_form)
        && let Some(arrival) = request.extensions().get::<Arrival>()
    {
        arrival.check(front.config.request_timeout).map_err(Problem::of_write)?;
    }
    Ok(())
}

/// Keeps the memory of a response until the client has received it. (A response of unknown length reserves memory as it is
/// made.)
async fn charged(mut answer: Response, workspace: Arc<Workspace>, intent: Intent) -> Answer {
    let length = answer.body().size_hint().exact();
    let bytes = length.map_or(0, |bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
    // A write has reserved before it wrote: afterwards, its response must not fail.
    if bytes > 0
        && intent == Intent::Read
        && !workspace.try_grow(bytes)
        && !workspace.grow(bytes).await
    {
        return Err(body::no_memory());
    }
    workspace.finish(bytes);
    if bytes > 0 && workspace.holds_memory() {
        answer.extensions_mut().insert(Charged { _workspace: workspace });
    }
    Ok(answer)
}

async fn no_such_path(_front: Shared, request: Request) -> Answer {
    let path = request.uri().path();
    let shown: String = path.chars().take(100).collect();
    let detail = format!(
        "there is nothing at {shown}: objects are at /v1/kv/BUCKET/KEY, and there are \
         /v1/kv/BUCKET, /v1/changes/BUCKET, /v1/buckets, /v1/buckets/BUCKET, /v1/stored, /v1/stored/BUCKET, /v1/members, /v1/users, /v1/locate/BUCKET/KEY, /v1/cluster \
         (stage, plan, commit, discard), /v1/batch, /v1/node, /metrics, /livez and /readyz; GET \
         /openapi.json describes them. The console for browsers is at /console"
    );
    Err(Problem::new(kind::NO_SUCH_PATH, detail))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::openapi::generator::described;

    #[test]
    fn every_route_has_a_description() {
        let described: Vec<&str> = described().into_iter().map(|(path, _)| path).collect();
        for (patterns, ..) in routes() {
            let leads = |path: &str| {
                patterns.iter().any(|pattern| match pattern.split_once("{*") {
                    Some((start, _)) => {
                        path.strip_prefix(start).is_some_and(|rest| !rest.is_empty())
                    }
                    None => path == *pattern,
                })
            };
            // This one only leads to the console.
            assert!(patterns == ["/"] || described.iter().any(|path| leads(path)), "{patterns:?}");
        }
    }
}
