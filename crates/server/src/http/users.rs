//! The users of the cluster. All of this requires the right `cluster`.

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
    Access, Grant, Limits, Permission, Revocation, Scope, Secret, SecretId, User, UserChange,
    UserName,
};
use stator_core::membership::admin::{AdminError, AdminRequest, AdminResponse};
use stator_core::time::Stamp;
use tokio::time::{Instant, sleep};

use crate::access::{hashed, random, token_digest};
use crate::clock;
use crate::http::front::{Front, Shared};
use crate::http::path::{self, Target};
use crate::http::problem::{Answer, Intent, Problem, kind};
use crate::http::query::{ADMIN_TIMEOUT, QueryParams};
use crate::http::{body, json, when};

/// How long, and how often, the first user waits until all members have said that they know users.
const PATIENCE: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(100);

const ONE: &str = "GET, HEAD, POST, PATCH, DELETE";

/// `/v1/users`.
pub(super) async fn all(front: Shared, request: Request) -> Answer {
    QueryParams::parse(Target::of(&request).query, &[])?;
    match *request.method() {
        Method::GET | Method::HEAD => {
            let access = &front.backend.view().access;
            let mut users: Vec<UserDocument> =
                access.users().map(|(name, user)| document(name, user)).collect();
            if let Some(native) = usual_native(access) {
                users.push(native);
                users.sort_by(|one, other| one.name.cmp(&other.name));
            }
            let document = UsersDocument { enforced: access.is_enforced(), users };
            Ok(json::response(StatusCode::OK, &document))
        }
        Method::DELETE => {
            front.administer(AdminRequest::ResetAccess, ADMIN_TIMEOUT).await?;
            Ok(nothing())
        }
        _ => Err(Problem::method_not_allowed(request.method(), "GET, HEAD, DELETE")),
    }
}

/// `native` as long as nobody has changed or removed it.
fn usual_native(access: &Access) -> Option<UserDocument> {
    let usual =
        |right: Permission| Grant { permission: right, scope: Scope::Everything }.to_string();
    (access.is_enforced() && access.has_default_native()).then(|| UserDocument {
        name: UserName::native().to_string(),
        grants: Access::DEFAULT_NATIVE_PERMISSIONS.map(usual).into(),
        ..UserDocument::default()
    })
}

/// `/v1/users/{name}`.
pub(super) async fn one(front: Shared, request: Request) -> Answer {
    let target = Target::of(&request);
    QueryParams::parse(target.query, &[])?;
    let name = path::decode(target.behind("/v1/users/"))?;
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
            let view = front.backend.view();
            let known = view.access.user(&name).map(|user| document(&name, user));
            let usual = || usual_native(&view.access).filter(|native| native.name == name.as_str());
            let Some(user) = known.or_else(usual) else {
                let detail = format!("there is no user {name}: GET /v1/users shows all");
                return Err(Problem::new(kind::USER_UNKNOWN, detail));
            };
            Ok(json::response(StatusCode::OK, &user))
        }
        Method::POST => change(front, name, true, request).await,
        Method::PATCH => change(front, name, false, request).await,
        Method::DELETE => {
            let asked = AdminRequest::RemoveUser(name.clone());
            let after = |access: &Access| access.removal_facts(&name, next(access, &front));
            somebody_can_administer(&front, after)?;
            administer(&front, asked).await?;
            Ok(nothing())
        }
        _ => Err(Problem::method_not_allowed(request.method(), ONE)),
    }
}

fn nothing() -> Response {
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
        let created = when::rfc3339(id.created_at());
        Some(SecretDocument { id: id.to_string(), kind: kind.to_owned(), created })
    };
    UserDocument {
        name: name.to_string(),
        grants: user.active_grants().map(ToString::to_string).collect(),
        secrets: user.secrets.iter().filter_map(secret).collect(),
        requests_per_second: user.limits.0.requests,
        max_object_bytes: user.limits.0.object_bytes,
        token: None,
    }
}

async fn change(front: Shared, name: UserName, is_new: bool, request: Request) -> Answer {
    let (parts, mut content) = request.into_parts();
    let document = body::document(&front, &parts.headers, &mut content).await?;
    let asked: UserChanges = serde_json::from_value(Value::Object(document))
        .map_err(|error| Problem::new(kind::BODY_MALFORMED, error.to_string()))?;
    let known = front.backend.view().access.user(&name).cloned();
    let (secret, token) = secret(&name, known.as_ref(), &asked).await?;
    let change = UserChange {
        is_new,
        revoked_secrets: revoked(&asked)?,
        added_grants: grants(&asked.grant)?,
        revoked_grants: grants(&asked.revoke)?,
        limits: limits(known.as_ref(), &asked),
        secret,
        name: name.clone(),
    };
    somebody_can_administer(&front, |access| access.change_facts(&change, next(access, &front)))?;
    let done = administer(&front, AdminRequest::ChangeUser(Box::new(change))).await?;
    let AdminResponse::UserChanged(user) = done else {
        return Err(Problem::mismatched(Intent::Write));
    };
    let status = if is_new { StatusCode::CREATED } else { StatusCode::OK };
    Ok(json::response(status, &UserDocument { token, ..self::document(&name, &user) }))
}

fn next(access: &Access, front: &Front) -> (Stamp, stator_core::identity::NodeId) {
    (Stamp::mint(clock::now(), access.stamps()), front.backend.me())
}

fn invalid(detail: impl Into<String>) -> Problem {
    Problem::new(kind::USER_INVALID, detail)
}

fn grants(texts: &[String]) -> Result<Vec<Grant>, Problem> {
    let grants = texts.iter().map(|text| Grant::parse(text));
    let grants: Result<Vec<Vec<Grant>>, _> = grants.collect();
    Ok(grants.map_err(|error| invalid(error.to_string()))?.concat())
}

fn revoked(asked: &UserChanges) -> Result<Revocation, Problem> {
    if !asked.remove_secrets.is_empty() {
        if asked.password.is_some() && !asked.keep_passwords {
            return Err(invalid(
                "a new password ends all old ones: set keep_passwords to remove only some of them",
            ));
        }
        let ids: Result<Vec<SecretId>, _> =
            asked.remove_secrets.iter().map(|id| id.parse()).collect();
        let ids =
            ids.map_err(|_| invalid("the id of a password or a token has 16 hexadecimal digits"))?;
        return Ok(Revocation::Ids(ids));
    }
    let ends_old = asked.password.is_some() && !asked.keep_passwords;
    Ok(if ends_old { Revocation::Passwords } else { Revocation::None })
}

fn limits(known: Option<&User>, asked: &UserChanges) -> Option<Limits> {
    if asked.requests_per_second.is_none() && asked.max_object_bytes.is_none() {
        return None;
    }
    let now = known.map_or_else(Limits::default, |user| user.limits.0);
    Some(Limits {
        requests: asked
            .requests_per_second
            .map_or(now.requests, |most| Some(most).filter(|most| *most > 0)),
        object_bytes: asked
            .max_object_bytes
            .map_or(now.object_bytes, |most| Some(most).filter(|most| *most > 0)),
        ..now
    })
}

/// The new password or token, and the token's text, which is shown only now.
async fn secret(
    name: &UserName,
    known: Option<&User>,
    asked: &UserChanges,
) -> Result<(Option<(SecretId, Secret)>, Option<String>), Problem> {
    if name.is_reserved() && (asked.password.is_some() || asked.token) {
        let detail = format!(
            "{name} has no password or token: clients are native if they have the client key, anonymous if \
             they don't sign in, and operator if they have the cluster's secret"
        );
        return Err(invalid(detail));
    }
    let id = || {
        let is_free = |id: &SecretId| known.is_none_or(|user| !user.secrets.contains_key(id));
        let mut ids =
            std::iter::repeat_with(|| SecretId::new(clock::now(), u32::from_be_bytes(random())));
        ids.find(is_free)
    };
    let id = id().unwrap_or(SecretId(0));
    match &asked.password {
        Some(_) if asked.token => {
            Err(invalid("create either a password or a token, one after the other"))
        }
        Some(password) if password.is_empty() => Err(invalid("the password is empty")),
        Some(password) => {
            // All passwords of a user have one salt, so that checking one costs only one hash.
            let salt =
                known.into_iter().flat_map(|user| user.secrets.values()).find_map(|secret| {
                    if let Some(Secret::Password(hash)) = secret { Some(hash.salt) } else { None }
                });
            let (password, salt) = (password.clone(), salt.unwrap_or_else(random));
            let hash = tokio::task::spawn_blocking(move || hashed(password.as_bytes(), salt)).await;
            let hash = hash.map_err(|_| Problem::mismatched(Intent::Read))?;
            Ok((Some((id, Secret::Password(hash))), None))
        }
        None if asked.token => {
            let text = format!("stator_{}", URL_SAFE_NO_PAD.encode(random::<32>()));
            Ok((Some((id, Secret::Token(token_digest(text.as_bytes())))), Some(text)))
        }
        None => Ok((None, None)),
    }
}

/// Refuses a change after which nobody could administer the cluster.
fn somebody_can_administer<E>(
    front: &Front,
    after: impl FnOnce(&Access) -> Result<Access, E>,
) -> Result<(), Problem> {
    if front.config.access.has_operator() {
        return Ok(());
    }
    let mut access = Access::clone(&front.backend.view().access);
    // What can't be changed is refused with the reason later.
    let Ok(news) = after(&access) else { return Ok(()) };
    access.merge(&news);
    let can = |(name, user): (&UserName, &User)| {
        // Nobody is `native` without a cluster secret.
        let has_secret =
            user.secrets.values().any(Option::is_some) || *name == UserName::anonymous();
        has_secret && access.allows_on_cluster(name, Permission::Cluster)
    };
    if access.users().any(can) {
        return Ok(());
    }
    let detail = "nobody could administer this cluster afterwards, since it has no secret: first create a user \
                  with the right cluster, or start its nodes with a cluster secret";
    Err(Problem::new(kind::LOCKED_OUT, detail))
}

/// Repeats a request for a moment, since members may not have been heard yet.
async fn administer(front: &Front, request: AdminRequest) -> Result<AdminResponse, Problem> {
    let until = Instant::now() + PATIENCE;
    loop {
        match front.backend.admin(request.clone(), ADMIN_TIMEOUT).await {
            Err(AdminError::VersionUnknown { .. }) if Instant::now() < until => sleep(PAUSE).await,
            reply => return reply.map_err(|error| Problem::of_admin(&error)),
        }
    }
}
