//! The routes of the HTTP API.
//!
//! Routes that end in a bucket name or key are matched by prefix. Their handlers parse the rest of the path
//! from the raw bytes ([`crate::http::path`]).

use std::sync::Arc;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::response::Response;
use futures_util::future::BoxFuture;
use http::header::{CONNECTION, CONTENT_LENGTH};
use http::{HeaderMap, HeaderName, Method, Version};
use stator_core::access;
use stator_db::Resources;

use crate::access::{Admission, Caller, ConnectionSlot, Requirement};
use crate::http::api_state::SharedApi;
use crate::http::guard::{self, LoopbackHost, RouteClass};
use crate::http::problem::{HandlerResult, Intent, Problem, kind};
use crate::http::request_headers::RareHeaders;
use crate::http::sign_in::Peer;
use crate::http::{
    backup, batch, body, bucket, changes, cluster, console, deadline, health, kv, locate, metrics,
    ndjson, node, openapi, replica, rescue, sign_in, staleness, stored, top, users,
};
use crate::input::Arrival;
use crate::memory::{ResponseMemory, Workspace};
use crate::workers;

/// The id of the cluster that a request is meant for.
const CLUSTER_HEADER: HeaderName = HeaderName::from_static("stator-cluster");

pub(super) struct Router {
    routes: matchit::Router<Route>,
    fallback: Route,
    anonymous: SharedApi,
}

struct Route {
    rule: AccessRule,
    handler: Handler,
}

/// The connection on which a request has arrived.
pub(super) struct Client {
    pub(super) peer: Peer,
    pub(super) slot: ConnectionSlot,
    pub(super) loopback_host: LoopbackHost,
}

/// The route table: path patterns, access rule and handler. A test checks that each route is described in
/// [`crate::http::openapi`].
fn routes() -> Vec<(&'static [&'static str], AccessRule, Handler)> {
    vec![
        (&["/v1/kv/", "/v1/kv/{*name}"], SIGNED_IN, inline(kv::handle)),
        (&["/v1/batch"], SIGNED_IN, offloaded(batch::handle)),
        (&["/v1/buckets"], SIGNED_IN, offloaded(bucket::list::handle)),
        (&["/v1/buckets/", "/v1/buckets/{*bucket}"], BUCKETS, offloaded(bucket::handle)),
        (&["/v1/changes/", "/v1/changes/{*bucket}"], SIGNED_IN, inline(changes::handle)),
        (&["/v1/stored"], SIGNED_IN, offloaded(stored::buckets)),
        (&["/v1/stored/", "/v1/stored/{*bucket}"], SIGNED_IN, offloaded(stored::level)),
        (&["/v1/locate/", "/v1/locate/{*name}"], SIGNED_IN, offloaded(locate::handle)),
        (&["/v1/members"], SIGNED_IN, offloaded(cluster::members::handle)),
        (&["/v1/users"], CLUSTER, offloaded(users::handle_users)),
        (&["/v1/users/{name}"], CLUSTER, offloaded(users::handle_user)),
        (&["/v1/backup"], BACKUP_OR_RESTORE, offloaded(backup::settings)),
        (&["/v1/backup/complete"], BACKUP, offloaded(backup::complete)),
        (&["/v1/backup/restore"], SIGNED_IN, offloaded(rescue::record_restore)),
        (&["/v1/backup/{partition}"], BACKUP, offloaded(backup::replica)),
        (&["/v1/cluster"], MONITOR, offloaded(cluster::status)),
        (&["/v1/cluster/stage"], CLUSTER, offloaded(cluster::stage)),
        (&["/v1/cluster/plan"], MONITOR, offloaded(cluster::plan)),
        (&["/v1/cluster/commit"], CLUSTER, offloaded(cluster::commit)),
        (&["/v1/cluster/cancel"], CLUSTER, offloaded(cluster::cancel)),
        (&["/v1/cluster/discard"], CLUSTER, offloaded(cluster::discard)),
        (&["/v1/cluster/recover"], CLUSTER, offloaded(cluster::recover)),
        (&["/v1/cluster/make-strong"], CLUSTER, offloaded(bucket::make_strong)),
        (&["/v1/cluster/rescue"], CLUSTER, offloaded(rescue::handle)),
        (&["/v1/cluster/top"], CLUSTER, offloaded(top::handle)),
        (&["/v1/cluster/staleness"], MONITOR, offloaded(staleness::handle)),
        (&["/v1/node"], MONITOR, offloaded(node::handle)),
        (&["/v1/node/acknowledge-loss"], CLUSTER, offloaded(node::acknowledge_loss)),
        (&["/v1/node/pause-collection"], CLUSTER, offloaded(rescue::pause_collection)),
        (&["/v1/node/leftovers"], CLUSTER, offloaded(rescue::report_leftovers)),
        (&["/v1/node/history"], MONITOR, offloaded(node::history::handle)),
        (&["/v1/node/stored"], SIGNED_IN, offloaded(stored::part)),
        (&["/v1/replica/", "/v1/replica/{*name}"], SIGNED_IN, offloaded(replica::handle)),
        (&["/livez"], PUBLIC, inline(health::livez)),
        (&["/readyz"], PUBLIC, inline(health::readyz)),
        (&["/metrics"], MONITOR, offloaded(metrics::handle)),
        (&["/openapi.json"], SIGNED_IN, offloaded(openapi::handle)),
        (&["/"], PAGES, offloaded(console::home)),
        (&["/console", "/console/", "/console/{*page}"], PAGES, offloaded(console::handle)),
    ]
}

/// The access rule of a route.
#[derive(Clone, Copy, Debug)]
struct AccessRule {
    /// The route class for reads and for writes.
    class: [RouteClass; 2],
    /// The permissions required for reads and for writes. Handlers check per-key permissions.
    needs: [Requirement; 2],
}

const SIGNED_IN: AccessRule =
    AccessRule { class: [RouteClass::Data, RouteClass::Data], needs: [Requirement::User; 2] };
/// Requires no sign-in, because console pages handle the redirect to the sign-in page themselves.
const PAGES: AccessRule = AccessRule { needs: [Requirement::None; 2], ..SIGNED_IN };
const PUBLIC: AccessRule =
    AccessRule { class: [RouteClass::Probe, RouteClass::Probe], needs: [Requirement::None; 2] };
/// Treats reads as ordinary data access, and writes as administration.
const BUCKETS: AccessRule =
    AccessRule { class: [RouteClass::Data, RouteClass::Admin], needs: [Requirement::User; 2] };
const MONITOR: AccessRule =
    AccessRule { needs: [Requirement::Cluster(access::Permission::Monitor); 2], ..BUCKETS };
const CLUSTER: AccessRule =
    AccessRule { needs: [Requirement::Cluster(access::Permission::Cluster); 2], ..BUCKETS };
/// Doesn't require the admin token, so that in a cluster without users, anyone who can take a backup can also
/// report its completion.
const BACKUP: AccessRule =
    AccessRule { needs: [Requirement::Cluster(access::Permission::Backup); 2], ..SIGNED_IN };
const BACKUP_OR_RESTORE: AccessRule =
    AccessRule { needs: [BACKUP.needs[0], CLUSTER.needs[1]], ..CLUSTER };

/// A type-erased route handler, so that the surrounding code is compiled only once.
type Handler = Arc<
    dyn Fn(&SharedApi, Request, Admission) -> BoxFuture<'static, (HandlerResult, Arc<Workspace>)>
        + Send
        + Sync,
>;

/// Runs a handler on the connection's thread, moving it to a worker if it turns out to be expensive.
fn inline<F>(handler: fn(SharedApi, Request) -> F) -> Handler
where
    F: Future<Output = HandlerResult> + Send + 'static,
{
    Arc::new(move |api, request, admission| {
        Box::pin(api.execute_admitted(admission, move |api| Box::pin(handler(api, request))))
    })
}

/// Like [`inline`], but runs on the API's own runtime.
fn offloaded<F>(handler: fn(SharedApi, Request) -> F) -> Handler
where
    F: Future<Output = HandlerResult> + Send + 'static,
{
    let inline = inline(handler);
    Arc::new(move |api, request, admission| {
        let runtime = api.runtime.clone();
        let work = inline(api, request, admission);
        Box::pin(async move { workers::run_on(&runtime, work).await })
    })
}

impl Router {
    pub(super) fn new(api: &SharedApi) -> Self {
        let mut table = matchit::Router::new();
        for (patterns, rule, handler) in routes() {
            for &pattern in patterns {
                table
                    .insert(pattern, Route { rule, handler: Arc::clone(&handler) })
                    .expect("no patterns conflict");
            }
        }
        let fallback = Route { rule: SIGNED_IN, handler: inline(no_such_path) };
        Self { routes: table, fallback, anonymous: api.for_caller(Caller::Anonymous, None) }
    }

    /// Handles a request within its id's scope, and converts errors to read or write problems. It may take the
    /// request, and leave an empty one.
    pub(super) async fn call(
        &self,
        request: &mut Request,
        client: &Client,
        arrival: Arrival,
    ) -> Response {
        let method = request.method().clone();
        let requests = &self.anonymous.requests;
        let tag = requests.tag(request.headers());
        let has_deadline = request.headers().has(&deadline::DEADLINE);
        let result = tag.scope(self.dispatch(request, client, arrival)).await;
        let mut response = requests.finish(&tag, &method, result);
        if method == Method::HEAD {
            let length = std::mem::replace(response.body_mut(), Body::empty()).size_hint().exact();
            if let Some(length) = length {
                response.headers_mut().entry(CONTENT_LENGTH).or_insert(length.into());
            }
        }
        if has_deadline {
            response = deadline::with_time(response);
        }
        response
    }

    /// Checks the client's access, and runs the route's handler.
    async fn dispatch(
        &self,
        request: &mut Request,
        client: &Client,
        arrival: Arrival,
    ) -> HandlerResult {
        let Route { rule, handler } =
            self.routes.at(request.uri().path()).map_or(&self.fallback, |route| route.value);
        guard::check_one_host(request)?;
        let intent = Intent::from_method(request.method());
        let index = usize::from(intent != Intent::Read);
        let class = rule.class[index];
        let needs = rule.needs[index];
        let anonymous = &self.anonymous;
        let is_enforced = anonymous.backend.is_enforced();
        guard::check(&anonymous.config, request, class, is_enforced, &client.loopback_host)?;
        check_cluster(anonymous, request.headers())?;
        let arrival = arrival.with_deadline(deadline::parse(request.headers())?);
        // Skip authentication for probes, so that a stale token can't make a healthy node appear to have
        // failed.
        let signed_in;
        let api = if class == RouteClass::Probe || !sign_in::is_needed(anonymous) {
            anonymous
        } else {
            let (path, headers) = (request.uri().path(), request.headers());
            signed_in =
                Box::pin(sign_in::authenticate(anonymous, Some(client.peer), path, headers))
                    .await?;
            &signed_in
        };
        api.backend.require(needs).map_err(|denied| Problem::from(&denied))?;
        let is_privileged = class != RouteClass::Data || matches!(needs, Requirement::Cluster(_));
        if !is_privileged {
            check_slot(api, &client.slot)?;
        }
        let is_console = request.uri().path().starts_with("/console");
        if is_console {
            request.extensions_mut().insert(client.peer);
        }
        // Refuse an admin change, such as a drop, that was queued during a process freeze. Object writes are
        // checked individually, against their own timeouts.
        if class == RouteClass::Admin || is_console && !request.method().is_safe() {
            arrival.check(api.config.request_timeout).map_err(Problem::from_write)?;
        }
        let mut admission = api.admission(arrival);
        if let Some(key) = kv::get::simple_key(api, request)
            && let Some(response) =
                kv::get::simple(api, &key, request.headers(), &mut admission).await?
        {
            return Ok(response);
        }
        let wants_end_mark = ndjson::wants_end_mark(request.headers());
        let has_chunks = request.version() > Version::HTTP_10;
        let (result, workspace) = handler(api, std::mem::take(request), admission).await;
        let mut response = result?;
        if wants_end_mark {
            response = ndjson::with_end_mark(response);
        } else if !has_chunks {
            response = Box::pin(ndjson::with_length(response)).await?;
        }
        let bytes = body_bytes(&response);
        if bytes > 0 && intent == Intent::Read && !workspace.try_grow(bytes) {
            response = Box::pin(wait_for_memory(response, &workspace)).await?;
        }
        hold_memory(&mut response, workspace);
        Ok(response)
    }
}

/// Refuses a request for another cluster. A client that reaches its cluster through a tunnel may discover an
/// address such as `127.0.0.1:7411`, which leads to a local node.
fn check_cluster(api: &SharedApi, headers: &HeaderMap) -> Result<(), Problem> {
    let Some(expected) = headers.find(&CLUSTER_HEADER) else { return Ok(()) };
    if api.backend.view().ring.as_ref().is_some_and(|ring| *expected == ring.cluster.to_string()) {
        return Ok(());
    }
    let detail = "this node is not a member of the cluster that Stator-Cluster names: check that the \
                  members' addresses are valid on the client's network, or turn its discovery off";
    Err(Problem::new(kind::OTHER_CLUSTER, detail))
}

/// Refuses an ordinary request on a connection that is beyond the node's limit, or its user's share.
fn check_slot(api: &SharedApi, slot: &ConnectionSlot) -> Result<(), Problem> {
    let detail = if slot.is_spare() && api.backend.caller().user().is_some() {
        "the node has reached its limit of connections: close idle ones, or ask another node"
    } else if !slot.claim(&api.backend) {
        "this user has too many connections to the node: close idle ones, or ask another node"
    } else {
        return Ok(());
    };
    Err(Problem::new(kind::OVERLOADED, detail)
        .with_header(CONNECTION, http::HeaderValue::from_static("close")))
}

/// The size of a response's body, or 0 if it is streamed. A stream reserves memory as it is produced.
fn body_bytes(response: &Response) -> usize {
    let length = response.body().size_hint().exact();
    length.map_or(0, |bytes| usize::try_from(bytes).unwrap_or(usize::MAX))
}

/// Reserves memory for the response to a read. Writes do so up front, since they must not fail afterwards.
async fn wait_for_memory(response: Response, workspace: &Workspace) -> HandlerResult {
    if workspace.grow(body_bytes(&response)).await { Ok(response) } else { Err(body::no_memory()) }
}

/// Keeps a response's memory reserved until the client has received it.
fn hold_memory(response: &mut Response, workspace: Arc<Workspace>) {
    let bytes = body_bytes(response);
    workspace.finish(bytes);
    if bytes > 0 && workspace.holds_memory() {
        response.extensions_mut().insert(ResponseMemory { _workspace: workspace });
    }
}

async fn no_such_path(_api: SharedApi, request: Request) -> HandlerResult {
    let path = request.uri().path();
    let truncated: String = path.chars().take(100).collect();
    let detail = format!(
        "there is nothing at {truncated}: objects are at /v1/kv/BUCKET/KEY, and there are \
         /v1/kv/BUCKET, /v1/changes/BUCKET, /v1/buckets, /v1/buckets/BUCKET, /v1/stored, /v1/stored/BUCKET, /v1/members, /v1/users, /v1/locate/BUCKET/KEY, /v1/cluster \
         (stage, plan, commit, cancel, discard), /v1/batch, /v1/node, /metrics, /livez and /readyz; GET \
         /openapi.json describes them. The console for browsers is at /console"
    );
    Err(Problem::new(kind::NO_SUCH_PATH, detail))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::openapi::DOCUMENT;

    #[test]
    fn every_route_is_in_openapi() {
        let document: serde_json::Value = serde_json::from_str(DOCUMENT).expect("it is JSON");
        let paths = document["paths"].as_object().expect("it has paths");
        let documented: Vec<&str> = paths.keys().map(String::as_str).collect();
        for (patterns, ..) in routes() {
            let is_match = |path: &str| {
                patterns.iter().any(|pattern| match pattern.split_once("{*") {
                    Some((start, _)) => {
                        path.strip_prefix(start).is_some_and(|rest| !rest.is_empty())
                    }
                    None => path == *pattern,
                })
            };
            // `/` only redirects to the console.
            assert!(
                patterns == ["/"] || documented.iter().any(|path| is_match(path)),
                "{patterns:?}"
            );
        }
    }
}
