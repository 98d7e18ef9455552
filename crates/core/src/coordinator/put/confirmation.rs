//! A put that mints nothing, and only waits until its quorums have a state that was read (rule 32).
//!
//! Replicas merge that state like any other, so it never replaces a concurrent write.

use super::plan::WritePlan;
use super::{is_read_stale, to_request_error};
use crate::coordinator::RequestInfo;
use crate::encoded::EncodedState;
use crate::hints::{HintError, HintWriter, NewHint};
use crate::object::context::Context;
use crate::protocol::request::{PutRequest, RequestError};
use crate::replica::{Durability, MintedWrite, Waiter, merge_seen};
use crate::step::StepContext;
use crate::types::Change;

/// Merges the state into the local replica, or into a hint if this node is a fallback. Returns the state to replicate.
pub(super) fn store(
    info: &RequestInfo,
    request: &PutRequest,
    change: &Change,
    plan: &WritePlan<'_>,
    cx: &mut StepContext<'_>,
) -> Result<(MintedWrite, Durability), RequestError> {
    let (key, partition) = (&request.key, plan.partition);
    let damaged = || RequestError::Damaged("this node's copy can't be read".to_owned());
    let (stored, round) = cx.stored_state(key).map_err(|_| damaged())?;
    let stored = stored.map(|state| state.decode()).transpose().map_err(|_| damaged())?;
    let state =
        merge_seen(stored.unwrap_or_default(), change, is_read_stale(request, partition, cx))
            .map_err(|error| to_request_error(error, round))?;
    let (encoded, waiter) = (EncodedState::from_state(&state), Waiter::Coordinator(info.id));
    let durability = match plan.minter.hint_owner {
        None => cx.replica.merge(key, &encoded, waiter, cx.store, cx.out).map_err(|_| damaged())?,
        Some(owner) => {
            let (wall, commits) = (cx.now.wall, &mut cx.replica.commits);
            let mut writer = HintWriter { wall, commits, store: cx.store, out: cx.out };
            let hint = NewHint { owner, key, partition, state: &encoded };
            cx.hints.insert(&hint, waiter, &mut writer).map_err(|error| match error {
                HintError::Full => RequestError::Overloaded,
                HintError::Unmergeable(_) => damaged(),
            })?
        }
    };
    Ok((
        MintedWrite { dot: None, encoded, context: Context::default(), versions: None },
        durability,
    ))
}
