//! Session guarantees: read-your-writes and monotonic reads (the paper, section 5).
//!
//! A context is a sealed version vector that only nodes can open. The client sends its latest context for the
//! object, and the result must include every write that the context covers. If it doesn't, the read is
//! repeated on all replicas. If the result is still stale, the call fails.
//!
//! Once all primaries have responded, the result is final regardless of the context. Anything they are
//! missing was garbage-collected (rule 13, collection), which removes tombstones and version vector entries.
//! One gap remains: a write accepted only by fallbacks may be missed until they hand it off.

use stator_core::object::ObjectKey;
use stator_core::object::context::ContextError;
use stator_core::protocol::request::{GetResponse, RequestError};
use stator_core::quorum::{Level, QuorumSettings};

use crate::{Db, Error};

impl Db<'_> {
    /// Reads a state for which `covers_session` holds. Returns `None` if the reachable replicas are behind
    /// the session.
    pub async fn get_for_session(
        &self,
        key: &ObjectKey,
        covers_session: impl Fn(&GetResponse) -> Result<bool, ContextError>,
    ) -> Result<Option<GetResponse>, Error> {
        let covers_session =
            |reply: &GetResponse| covers_session(reply).map_err(RequestError::from);
        let reply = self.get(key).await?;
        // Majorities overlap, so a strong read is always up to date.
        if key.bucket().is_strong() || covers_session(&reply)? {
            return Ok(Some(reply));
        }
        let all_replicas_db =
            self.clone().with_quorum(QuorumSettings { r: Some(Level::All), ..self.quorum });
        let reply = match all_replicas_db.get(key).await {
            Err(error) if error.is_unavailable() => return Ok(None),
            reply => reply?,
        };
        let is_final = reply.replicas.primaries >= reply.replicas.existing;
        Ok((is_final || covers_session(&reply)?).then_some(reply))
    }
}
