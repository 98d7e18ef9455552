//! Reads for sessions: a session reads its own writes, and never an older state than before (the
//! paper, 5).
//!
//! A context is a version vector that only nodes can open. The reader sends its last context of the
//! object, and the result must include everything that this context covers. If it does not, all
//! replicas are read. If that is not enough either, the call fails instead of returning a stale
//! answer.
//!
//! Once all primaries have answered, their answer is final, whatever the context covers. What they no
//! longer know was collected (rule 13, collection), which removes tombstones and entries of version
//! vectors. This leaves one gap: a write that only fallbacks have accepted may be missed until they
//! have delivered it.

use stator_core::object::ObjectKey;
use stator_core::object::context::ContextError;
use stator_core::protocol::request::{GetResponse, RequestError};
use stator_core::quorum::{Level, QuorumOptions};

use crate::{Db, Error};

impl Db<'_> {
    /// Reads an object in a state that `includes` all that the session has seen; none if the replicas that answer are behind.
    pub async fn get_for_session(
        &self,
        key: &ObjectKey,
        includes: impl Fn(&GetResponse) -> Result<bool, ContextError>,
    ) -> Result<Option<GetResponse>, Error> {
        let includes = |reply: &GetResponse| includes(reply).map_err(RequestError::from);
        let reply = self.get(key).await?;
        // A majority has everything that any other majority was shown.
        if key.bucket().is_strong() || includes(&reply)? {
            return Ok(Some(reply));
        }
        let all = self.clone().with_quorum(QuorumOptions { r: Some(Level::All), ..self.quorum });
        let reply = match all.get(key).await {
            Err(error) if error.is_unavailable() => return Ok(None),
            reply => reply?,
        };
        let is_final = reply.replicas.primaries >= reply.replicas.existing;
        Ok((is_final || includes(&reply)?).then_some(reply))
    }
}
