//! Users and their permissions.

use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::error::ClientError;
use crate::path::user_path;
use crate::transport::{Call, Client};

/// All users of a cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Users))]
pub struct UsersDocument {
    /// Whether rights count. Without users, everybody may do everything.
    pub enforced: bool,
    /// The users, by name.
    pub users: Vec<UserDocument>,
}

/// A user.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = User))]
pub struct UserDocument {
    /// Its name. Clients with the client key are `native`, and those that have not signed in `anonymous`.
    pub name: String,
    /// What it may do, such as `read:carts/eu/`.
    #[serde(default)]
    pub grants: Vec<String>,
    /// Its passwords and tokens, any of which is enough, the oldest first.
    #[serde(default)]
    pub secrets: Vec<SecretDocument>,
    /// How many requests a second it may send to each node; null for any number.
    #[serde(default)]
    pub requests_per_second: Option<u32>,
    /// The largest value that it may store, in bytes; null for the nodes' own limit.
    #[serde(default)]
    pub max_object_bytes: Option<u64>,
    /// The token that was created now. It is never shown again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

/// A password or a token, without what is secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = UserSecret))]
pub struct SecretDocument {
    /// Names it, to remove it.
    pub id: String,
    /// `password` or `token`.
    pub kind: String,
    /// When it was created.
    #[serde(default)]
    pub created: String,
}

/// What to change about a user. What is left out stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct UserChanges {
    /// Rights to add, such as `read,write:carts` or `read:*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub grant: Vec<String>,
    /// Rights to take back.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub revoke: Vec<String>,
    /// A new password. The old ones end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// Whether old passwords stay valid beside a new one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keep_passwords: bool,
    /// Whether to create a token.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub token: bool,
    /// The ids of passwords and tokens to remove.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remove_secrets: Vec<String>,
    /// How many requests a second the user may send to each node; 0 for any number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<u32>,
    /// The largest value that the user may store, in bytes; 0 for the nodes' own limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_object_bytes: Option<u64>,
}

impl Client {
    /// Lists all users.
    pub async fn users(&self) -> Result<UsersDocument, ClientError> {
        self.fetch_json(Call::get("/v1/users".to_owned())).await
    }

    /// Creates a user.
    pub async fn add_user(
        &self,
        name: &str,
        changes: &UserChanges,
    ) -> Result<UserDocument, ClientError> {
        self.change_user(Method::POST, name, changes).await
    }

    /// Changes a user.
    pub async fn set_user(
        &self,
        name: &str,
        changes: &UserChanges,
    ) -> Result<UserDocument, ClientError> {
        self.change_user(Method::PATCH, name, changes).await
    }

    async fn change_user(
        &self,
        method: Method,
        name: &str,
        changes: &UserChanges,
    ) -> Result<UserDocument, ClientError> {
        self.fetch_json(self.admin_call(method, user_path(name), &json!(changes))?).await
    }

    /// Removes a user.
    pub async fn remove_user(&self, name: &str) -> Result<(), ClientError> {
        let call = self.admin_call(Method::DELETE, user_path(name), &Value::Null)?;
        self.fetch_ok(call).await.map(drop)
    }

    /// Removes all users, which disables access control.
    pub async fn remove_all_users(&self) -> Result<(), ClientError> {
        let call = self.admin_call(Method::DELETE, "/v1/users".to_owned(), &Value::Null)?;
        self.fetch_ok(call).await.map(drop)
    }
}
