//! User management. Every route requires the `cluster` permission.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{Method, StatusCode};
use serde_json::Value;
use stator_client::{SecretDocument, UserChanges, UserDocument, UsersDocument};
use stator_core::access::{
    Access, Grant, LimitChange, Permission, Revocation, Scope, Secret, SecretId, User, UserChange,
    UserName,
};
use stator_core::membership::admin::{AdminError, AdminRequest, AdminResponse};
use stator_core::time::Stamp;
use tokio::time::{Instant, sleep};

use crate::access::{hash_password, random, token_digest};
use crate::clock;
use crate::http::api_state::{ApiState, SharedApi};
use crate::http::path::{self, Target};
use crate::http::problem::{HandlerResult, Intent, Problem, kind};
use crate::http::query::{ADMIN_TIMEOUT, QueryParams};
use crate::http::{body, json, timestamp};

/// How long to retry creating the first user while waiting for all members to announce that they support
/// users.
const RETRY_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay between attempts to create the first user.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

const USER_METHODS: &str = "GET, HEAD, POST, PATCH, DELETE";

/// `/v1/users`.
pub(super) async fn handle_users(api: SharedApi, request: Request) -> HandlerResult {
    QueryParams::parse(Target::from_request(&request).query, &[])?;
    match *request.method() {
        Method::GET | Method::HEAD => {
            let access = &api.backend.view().access;
            let mut users: Vec<UserDocument> =
                access.users().map(|(name, user)| document(name, user)).collect();
            if let Some(native) = default_native(access) {
                users.push(native);
                users.sort_by(|a, b| a.name.cmp(&b.name));
            }
            let document = UsersDocument { enforced: access.is_enforced(), users };
            Ok(json::response(StatusCode::OK, &document))
        }
        Method::DELETE => {
            api.administer(AdminRequest::ResetAccess, ADMIN_TIMEOUT).await?;
            Ok(no_content())
        }
        _ => Err(Problem::method_not_allowed(request.method(), "GET, HEAD, DELETE")),
    }
}

/// The built-in `native` user, unless it has been changed or removed.
fn default_native(access: &Access) -> Option<UserDocument> {
    let grant = |permission: Permission| Grant { permission, scope: Scope::Everything }.to_string();
    (access.is_enforced() && access.has_default_native()).then(|| UserDocument {
        name: UserName::native().to_string(),
        grants: Access::DEFAULT_NATIVE_PERMISSIONS.map(grant).into(),
        ..UserDocument::default()
    })
}

/// `/v1/users/{name}`.
pub(super) async fn handle_user(api: SharedApi, request: Request) -> HandlerResult {
    let target = Target::from_request(&request);
    QueryParams::parse(target.query, &[])?;
    let name = path::decode(target.path_after("/v1/users/"))?;
    let name: UserName = String::from_utf8_lossy(&name)
        .parse()
        .map_err(|error| Problem::new(kind::USER_INVALID, format!("{error}")))?;
    if name.is_operator() {
        return Err(invalid(
            "operator is whoever has the cluster's secret, and no user: choose another name",
        ));
    }
    match *request.method() {
        Method::GET | Method::HEAD => {
            let view = api.backend.view();
            let existing = view.access.user(&name).map(|user| document(&name, user));
            let builtin =
                || default_native(&view.access).filter(|native| native.name == name.as_str());
            let Some(user) = existing.or_else(builtin) else {
                let detail = format!("there is no user {name}: GET /v1/users shows all");
                return Err(Problem::new(kind::USER_UNKNOWN, detail));
            };
            Ok(json::response(StatusCode::OK, &user))
        }
        Method::POST => change(api, name, true, request).await,
        Method::PATCH => change(api, name, false, request).await,
        Method::DELETE => {
            let removal = AdminRequest::RemoveUser(name.clone());
            let apply = |access: &Access| access.removal_facts(&name, next_version(access, &api));
            check_not_locked_out(&api, apply)?;
            administer(&api, removal).await?;
            Ok(no_content())
        }
        _ => Err(Problem::method_not_allowed(request.method(), USER_METHODS)),
    }
}

fn no_content() -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

fn document(name: &UserName, user: &User) -> UserDocument {
    let secret = |(id, secret): (&SecretId, &Option<Secret>)| {
        let kind = match secret.as_ref()? {
            Secret::Password(_) => "password",
            Secret::Token(_) => "token",
        };
        let created = timestamp::rfc3339(id.created_at());
        Some(SecretDocument { id: id.to_string(), kind: kind.to_owned(), created })
    };
    UserDocument {
        name: name.to_string(),
        grants: user.active_grants().map(ToString::to_string).collect(),
        secrets: user.secrets.iter().filter_map(secret).collect(),
        requests_per_second: user.limits.values.requests,
        max_object_bytes: user.limits.values.object_bytes,
        token: None,
    }
}

async fn change(api: SharedApi, name: UserName, is_new: bool, request: Request) -> HandlerResult {
    let (parts, mut content) = request.into_parts();
    let document = body::read_json(&api, &parts.headers, &mut content).await?;
    let changes: UserChanges = serde_json::from_value(Value::Object(document))
        .map_err(|error| Problem::new(kind::BODY_MALFORMED, error.to_string()))?;
    let existing = api.backend.view().access.user(&name).cloned();
    let (secret, token) = create_secret(&name, existing.as_ref(), &changes).await?;
    let change = UserChange {
        is_new,
        revoked_secrets: revoked_secrets(&changes)?,
        added_grants: grants(&changes.grant)?,
        revoked_grants: grants(&changes.revoke)?,
        limits: limits(&changes),
        secret,
        name: name.clone(),
    };
    check_not_locked_out(&api, |access| access.change_facts(&change, next_version(access, &api)))?;
    let response = administer(&api, AdminRequest::ChangeUser(Box::new(change))).await?;
    let AdminResponse::UserChanged(user) = response else {
        return Err(Problem::unexpected_response(Intent::Write));
    };
    let status = if is_new { StatusCode::CREATED } else { StatusCode::OK };
    Ok(json::response(status, &UserDocument { token, ..self::document(&name, &user) }))
}

fn next_version(access: &Access, api: &ApiState) -> (Stamp, stator_core::identity::NodeId) {
    (Stamp::mint(clock::now(), access.stamps()), api.backend.me())
}

fn invalid(detail: impl Into<String>) -> Problem {
    Problem::new(kind::USER_INVALID, detail)
}

fn grants(texts: &[String]) -> Result<Vec<Grant>, Problem> {
    let grants = texts.iter().map(|text| Grant::parse(text));
    let grants: Result<Vec<Vec<Grant>>, _> = grants.collect();
    Ok(grants.map_err(|error| invalid(error.to_string()))?.concat())
}

fn revoked_secrets(changes: &UserChanges) -> Result<Revocation, Problem> {
    if !changes.remove_secrets.is_empty() {
        if changes.password.is_some() && !changes.keep_passwords {
            return Err(invalid(
                "a new password ends all old ones: set keep_passwords to remove only some of them",
            ));
        }
        let ids: Result<Vec<SecretId>, _> =
            changes.remove_secrets.iter().map(|id| id.parse()).collect();
        let ids =
            ids.map_err(|_| invalid("the id of a password or a token has 16 hexadecimal digits"))?;
        return Ok(Revocation::Ids(ids));
    }
    let replaces_passwords = changes.password.is_some() && !changes.keep_passwords;
    Ok(if replaces_passwords { Revocation::Passwords } else { Revocation::None })
}

/// The limits that a request sets. Zero removes one.
fn limits(changes: &UserChanges) -> Vec<LimitChange> {
    let requests =
        changes.requests_per_second.map(|max| LimitChange::Requests((max > 0).then_some(max)));
    let object_bytes =
        changes.max_object_bytes.map(|max| LimitChange::ObjectBytes((max > 0).then_some(max)));
    requests.into_iter().chain(object_bytes).collect()
}

/// Creates the requested password or token. Also returns a token's plaintext, which is shown only once.
async fn create_secret(
    name: &UserName,
    existing: Option<&User>,
    changes: &UserChanges,
) -> Result<(Option<(SecretId, Secret)>, Option<String>), Problem> {
    if name.is_reserved() && (changes.password.is_some() || changes.token) {
        let detail = format!(
            "{name} has no password or token: clients are native if they have the client key, anonymous if \
             they don't sign in, and operator if they have the cluster's secret"
        );
        return Err(invalid(detail));
    }
    let id = || {
        let is_free = |id: &SecretId| existing.is_none_or(|user| !user.secrets.contains_key(id));
        let mut ids =
            std::iter::repeat_with(|| SecretId::new(clock::now(), u32::from_be_bytes(random())));
        ids.find(is_free)
    };
    let id = id().unwrap_or(SecretId(0));
    match &changes.password {
        Some(_) if changes.token => {
            Err(invalid("create either a password or a token, one after the other"))
        }
        Some(password) if password.is_empty() => Err(invalid("the password is empty")),
        Some(password) => {
            // A user's passwords share one salt, so that a sign-in costs only one hash.
            let salt =
                existing.into_iter().flat_map(|user| user.secrets.values()).find_map(|secret| {
                    if let Some(Secret::Password(hash)) = secret { Some(hash.salt) } else { None }
                });
            let (password, salt) = (password.clone(), salt.unwrap_or_else(random));
            let hash =
                tokio::task::spawn_blocking(move || hash_password(password.as_bytes(), salt)).await;
            let hash = hash.map_err(|_| Problem::unexpected_response(Intent::Read))?;
            Ok((Some((id, Secret::Password(hash))), None))
        }
        None if changes.token => {
            let text = format!("stator_{}", URL_SAFE_NO_PAD.encode(random::<32>()));
            Ok((Some((id, Secret::Token(token_digest(text.as_bytes())))), Some(text)))
        }
        None => Ok((None, None)),
    }
}

/// Refuses a change that would leave the cluster without an administrator.
fn check_not_locked_out<E>(
    api: &ApiState,
    apply: impl FnOnce(&Access) -> Result<Access, E>,
) -> Result<(), Problem> {
    if api.config.access.has_operator() {
        return Ok(());
    }
    let mut access = Access::clone(&api.backend.view().access);
    // An invalid change is rejected later, with its own error.
    let Ok(delta) = apply(&access) else { return Ok(()) };
    access.merge(&delta);
    let is_admin = |(name, user): (&UserName, &User)| {
        // The `native` user doesn't count, because its credential is derived from the cluster secret, and
        // this cluster has none.
        let has_secret =
            user.secrets.values().any(Option::is_some) || *name == UserName::anonymous();
        has_secret && access.allows_on_cluster(name, Permission::Cluster)
    };
    if access.users().any(is_admin) {
        return Ok(());
    }
    let detail = "nobody could administer this cluster afterwards, since it has no secret: first create a user \
                  with the cluster permission, or start its nodes with a cluster secret";
    Err(Problem::new(kind::LOCKED_OUT, detail))
}

/// Sends an admin request, retrying briefly while some members' capabilities are still unknown.
async fn administer(api: &ApiState, request: AdminRequest) -> Result<AdminResponse, Problem> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match api.backend.admin(request.clone(), ADMIN_TIMEOUT).await {
            Err(AdminError::VersionUnknown { .. }) if Instant::now() < deadline => {
                sleep(RETRY_INTERVAL).await;
            }
            reply => return reply.map_err(|error| Problem::from_admin(&error)),
        }
    }
}
