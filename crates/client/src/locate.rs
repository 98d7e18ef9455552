//! Looks up an object's token, partition and preference list (section 4.3 of the paper).

use serde::{Deserialize, Serialize};

use crate::error::ClientError;
use crate::object::ObjectName;
use crate::path::locate_path;
use crate::transport::{Call, Client};

/// Where an object is stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LocateDocument {
    /// The object's token in hex: the MD5 of its bucket, a slash and its key.
    pub token: String,
    /// The partition that holds the token.
    pub partition: u32,
    /// The version of the ring that determines this.
    pub ring_version: u64,
    /// The first n nodes of the preference list, in order.
    pub primaries: Vec<LocatedNode>,
    /// The nodes that take over if primaries can't be reached, in order.
    #[serde(default)]
    pub fallbacks: Vec<LocatedNode>,
}

/// A node of a preference list.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct LocatedNode {
    /// Its name.
    pub name: String,
    /// Its id.
    #[serde(default)]
    pub id: String,
    /// `up`, or `down` if the queried node's failure detector suspects it.
    #[serde(default)]
    pub state: String,
}

impl Client {
    /// Looks up the nodes responsible for an object, whether or not it exists.
    pub async fn locate(&self, name: ObjectName<'_>) -> Result<LocateDocument, ClientError> {
        self.fetch_json(Call::get(locate_path(name.bucket, name.key))).await
    }
}
