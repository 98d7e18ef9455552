//! Turns the reads of a delete into its write (safety rule 24).
//!
//! ```text
//! a plain value or a counter:  read the row -> write a tombstone or a marker
//! a collection:                read the head -> read all members -> remove them in one command, or else set a floor
//! ```
//!
//! A delete whose context lists members skips the first read. A floor would also remove the items that were added beyond a
//! split, so a single primary is enough for it, and it is refused if the primaries in reach lack what it must remove.

use std::sync::Arc;

use super::Shard;
use crate::coordinator::get::GetRequest;
use crate::coordinator::postponed::{MAX_BACKOFF, Postponed, PostponedRequest};
use crate::coordinator::start::start_get;
use crate::coordinator::{
    DeleteRead, DeleteRequest, ExactDelete, GetOrigin, PutOrigin, ReadFailure, Reader, RequestInfo,
};
use crate::feature::DataFormat;
use crate::object::ConflictRule;
use crate::object::context::{Context, SealedContext};
use crate::protocol::effect::DiskLevel;
use crate::protocol::request::{
    ClientRequestId, GetResponse, NewValue, Operation, Precedence, PutRequest, RequestError,
};
use crate::protocol::snapshot::MemberQuery;
use crate::quorum::{Level, QuorumMode, QuorumSettings};
use crate::ring::RingVersion;
use crate::step::Env;
use crate::time::{Deadline, MIN_FREEZE};
use crate::types::{Change, Head, RemovalPlan, TypeError, deleted_runs};

/// Whether a put is a delete whose context lists the members of a collection.
pub(super) fn deletes_members(put: &PutRequest) -> bool {
    matches!(put.value, NewValue::Tombstone)
        && put.context.as_ref().is_some_and(SealedContext::lists_members)
}

/// The first read of an exact delete leaves half of the time to the next steps.
fn read_deadline(delete: &ExactDelete) -> Deadline {
    let eighths = match delete.read {
        DeleteRead::Quorum => 4,
        DeleteRead::Region(_) => 5,
        DeleteRead::OnePrimary | DeleteRead::AllPrimaries | DeleteRead::Repeat => 6,
    };
    delete.info.deadline_after_eighths(eighths)
}

impl Shard {
    /// Continues a delete without a context.
    pub(super) fn on_head_for_delete(
        &mut self,
        info: RequestInfo,
        DeleteRequest { client, key, quorum, is_bulk, reports_stall }: DeleteRequest,
        read: GetResponse,
        env: &mut Env<'_>,
    ) {
        // The read may have seen what the client wrote after giving up (rule 2).
        if reports_stall && env.now.instant.since(info.started_at) >= MIN_FREEZE {
            let cx = &mut self.shared.context(env);
            return PutOrigin::Client(client).reply(Err(RequestError::Stalled), cx);
        }
        let head = Head::from_state(&read.state);
        // A plain tombstone from a stale replica would erase the totals that earlier deletes recorded.
        let is_typed = head.value.is_some() || deleted_runs(&read.state).next().is_some();
        let is_collection = head.container(env.now.wall).is_some();
        // Any other delete would succeed, and leave the data that only the primaries have.
        let goes_by_clock =
            is_collection || !is_typed && read.state.rule() == ConflictRule::LastWriteWins;
        if !goes_by_clock && let Err(error) = read.require_primary() {
            return PutOrigin::Client(client).reply(Err(error), &mut self.shared.context(env));
        }
        let (value, context) = if is_typed {
            (NewValue::Typed(Box::new(Change::delete(read.seen()))), None)
        } else {
            (NewValue::Tombstone, read.context)
        };
        let fallback = PutRequest { key, context, value, quorum, precedence: Precedence::Newest };
        if is_bulk || !is_collection {
            return self.write_delete(&info, client, fallback, env);
        }
        let delete =
            ExactDelete { info, client, context: None, fallback, read: DeleteRead::Quorum };
        self.read_members(Box::new(delete), env);
    }

    /// Starts a put for which [`deletes_members`] holds.
    pub(super) fn delete_listed_members(
        &mut self,
        info: RequestInfo,
        client: ClientRequestId,
        put: PutRequest,
        env: &mut Env<'_>,
    ) {
        let open = |sealed| self.config.sealer.open(&put.key, sealed).ok();
        let context: Option<Context> = put.context.as_ref().and_then(open);
        if context.is_none() {
            // The write reports what is wrong with it.
            return self.write_delete(&info, client, put, env);
        }
        let delete = ExactDelete { info, client, context, fallback: put, read: DeleteRead::Quorum };
        self.read_members(Box::new(delete), env);
    }

    fn read_members(&mut self, delete: Box<ExactDelete>, env: &mut Env<'_>) {
        let deadline = read_deadline(&delete);
        if self.shared.view.common_format < DataFormat::THIRD
            || self.shared.disk >= DiskLevel::Reserve
            || delete.context.is_none() && deadline.is_expired(env.now.instant)
        {
            return self.write_delete(&delete.info, delete.client, delete.fallback, env);
        }
        let PutRequest { key, quorum, .. } = &delete.fallback;
        let (r, query) = match delete.read {
            DeleteRead::Quorum | DeleteRead::Repeat => (quorum.r, MemberQuery::All),
            DeleteRead::OnePrimary => (Some(Level::One), MemberQuery::All),
            DeleteRead::AllPrimaries => (Some(Level::All), MemberQuery::All),
            DeleteRead::Region(region) => (Some(Level::All), MemberQuery::AllIn(region)),
        };
        let request = GetRequest {
            key: key.clone(),
            members: Some(Arc::new(query)),
            // Otherwise a fallback could answer for a primary that is only slow.
            quorum: QuorumSettings { r, mode: Some(QuorumMode::Strict), ..*quorum },
        };
        let info =
            RequestInfo { id: self.shared.ids.next(), started_at: env.now.instant, deadline };
        let origin = GetOrigin::Write(Reader::Delete(delete.clone()));
        let started =
            self.start_machine(info.id, env, |ring, cx| start_get(info, origin, request, ring, cx));
        if let Err(error) = started {
            let is_transient = self.is_transient(&error, RingVersion::NONE);
            self.on_members_for_delete(delete, Err(ReadFailure { error, is_transient }), env);
        }
    }

    pub(super) fn on_members_for_delete(
        &mut self,
        mut delete: Box<ExactDelete>,
        result: Result<Box<GetResponse>, ReadFailure>,
        env: &mut Env<'_>,
    ) {
        if let DeleteRead::Region(_) = delete.read {
            if let (Ok(read), Some(context)) = (result, &mut delete.context) {
                read.unlist_changed(context);
            }
            delete.read = DeleteRead::Repeat;
            return self.read_members(delete, env);
        }
        let view = &self.shared.view;
        let has_time = read_deadline(&delete).remaining(env.now.instant) > MAX_BACKOFF;
        let plan = match result {
            Ok(read) => read.plan_removal(delete.context.as_ref(), view, env.now.wall),
            Err(ReadFailure { error, is_transient: true }) if has_time => {
                let ExactDelete { info, client, context, fallback: put, .. } = *delete;
                let operation = match context {
                    Some(_) => Operation::Put(Box::new(put)),
                    None => Operation::Delete {
                        key: put.key,
                        quorum: put.quorum,
                        is_bulk: false,
                        reports_stall: false,
                    },
                };
                let request = PostponedRequest::Read(client, operation);
                let ring = RingVersion::NONE;
                return self.postpone(Postponed { info, request, ring, error }, env);
            }
            Err(ReadFailure { error, .. })
                if delete.context.is_some() && !matches!(error, RequestError::Damaged(_)) =>
            {
                if delete.read == DeleteRead::Quorum && error.is_unavailable() {
                    delete.read = DeleteRead::OnePrimary;
                    return self.read_members(delete, env);
                }
                let origin = PutOrigin::Client(delete.client);
                return origin.reply(Err(error), &mut self.shared.context(env));
            }
            Err(_) => RemovalPlan::Floor,
        };
        let put = match plan {
            RemovalPlan::Exact(removal) => {
                delete.fallback.value = NewValue::Command(Box::new(removal.into_command()));
                delete.fallback
            }
            RemovalPlan::Behind
                if matches!(delete.read, DeleteRead::Quorum | DeleteRead::OnePrimary) =>
            {
                let region = view.distant_source(delete.context.as_ref());
                delete.read = region.map_or(DeleteRead::AllPrimaries, DeleteRead::Region);
                return self.read_members(delete, env);
            }
            RemovalPlan::Behind => {
                let origin = PutOrigin::Client(delete.client);
                return origin.reply(Err(TypeError::Unsure.into()), &mut self.shared.context(env));
            }
            RemovalPlan::Floor => delete.fallback,
        };
        self.write_delete(&delete.info, delete.client, put, env);
    }

    fn write_delete(
        &mut self,
        info: &RequestInfo,
        client: ClientRequestId,
        put: PutRequest,
        env: &mut Env<'_>,
    ) {
        self.admit_put(PutOrigin::Client(client), RingVersion::NONE, put, info.deadline, env);
    }
}
