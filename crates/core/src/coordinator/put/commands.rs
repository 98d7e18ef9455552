//! A put that replicates commands: all their rows go into one batch, and to each replica in one message (safety rule 24).

use std::sync::Arc;

use super::plan::{WritePlan, plan_write};
use super::regions::plan_regions;
use super::{Put, to_request_error, undisputed_time};
use crate::coordinator::{Progress, PutOrigin, RequestInfo};
use crate::hints::HintWriter;
use crate::object::ObjectKey;
use crate::object::context::Context;
use crate::protocol::message::RequestId;
use crate::protocol::request::{NewValue, PutRequest, PutResponse, RequestError};
use crate::protocol::snapshot::MoreRows;
use crate::replica::{
    CommandWrite, CommandWrites, Durability, MintedCommands, MintedRow, MintedWrite, Replica,
    Waiter,
};
use crate::ring::{Ring, RingVersion};
use crate::step::StepContext;
use crate::types::{Command, Receipt};
use crate::version::Dot;

/// A command that was admitted, and is not minted yet.
#[derive(Clone, Debug)]
pub struct PendingCommand {
    pub info: RequestInfo,
    pub origin: PutOrigin,
    /// The ring of the node that has forwarded it, if any.
    pub sender_ring: RingVersion,
    /// Its value is a [`NewValue::Command`].
    pub request: PutRequest,
}

impl PendingCommand {
    pub fn command(&self) -> &Command {
        let NewValue::Command(command) = &self.request.value else { unreachable!("no command") };
        command
    }

    pub fn command_mut(&mut self) -> &mut Command {
        let NewValue::Command(command) = &mut self.request.value else {
            unreachable!("no command")
        };
        command
    }

    /// Fails if this one of several commands must not be minted.
    fn check(&self, cx: &StepContext<'_>) -> Result<(), RequestError> {
        if self.origin.has_expired(&self.info, cx.now.instant) {
            return Err(RequestError::Expired);
        }
        if let Some(context) = &self.request.context {
            cx.sealer.open(&self.request.key, context)?;
        }
        Ok(())
    }
}

/// The result of [`Put::start_commands`].
pub enum BatchStart {
    /// The put waits for acknowledgements under this id.
    Waiting(RequestId, Box<Put>),
    /// All commands have their replies.
    Finished,
    /// Nothing was minted, and nobody has a reply yet.
    Refused(RequestError, Vec<PendingCommand>),
}

/// The commands of a put, and their rows after the first.
#[derive(Clone, Debug)]
pub(super) struct CommandBatch {
    head: ObjectKey,
    clients: Vec<(RequestInfo, PutOrigin, Arc<Receipt>)>,
    pub(super) more_rows: MoreRows,
    /// The dot of each of `more_rows`.
    dots: Vec<Option<Dot>>,
}

impl CommandBatch {
    pub(super) fn finish(
        &self,
        result: &Result<PutResponse, RequestError>,
        cx: &mut StepContext<'_>,
    ) {
        for (info, origin, receipt) in &self.clients {
            let receipt = Some(Arc::clone(receipt));
            let result = result.clone().map(|response| PutResponse { receipt, ..response });
            origin.finish(info, &self.head, result, cx);
        }
    }
}

impl Put {
    /// Mints commands with the same key and options, in order. They get their replies by the earliest deadline.
    pub fn start_commands(
        mut commands: Vec<PendingCommand>,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> BatchStart {
        commands.retain(|pending| match pending.check(cx) {
            Ok(()) => true,
            Err(error) => {
                pending.origin.reply(Err(error), cx);
                false
            }
        });
        let Some(PendingCommand { request, .. }) = commands.first() else {
            return BatchStart::Finished;
        };
        let head = request.key.clone();
        let quorum = request.quorum;
        let is_active = cx.view.lifecycles.check(&head).map_err(RequestError::from);
        let planned = is_active
            .and_then(|()| plan_write(request, ring, cx))
            .and_then(|plan| Ok((plan_regions(&plan, &quorum, ring, cx)?, plan)));
        let ((region_confirms, distant), plan) = match planned {
            Ok(planned) => planned,
            Err(error) => return BatchStart::Refused(error, commands),
        };

        let MintedCommands { receipts, rows } = mint(&head, &mut commands, &plan, cx);
        let round = cx.replica.rounds.get(plan.partition);
        let mut clients = Vec::with_capacity(commands.len());
        for (PendingCommand { info, origin, .. }, receipt) in commands.into_iter().zip(receipts) {
            match receipt {
                // A round has collected all the rows that the command only passes on.
                Ok(_) if rows.is_empty() => origin.reply(Err(RequestError::LaterRound(round)), cx),
                Ok(receipt) => clients.push((info, origin, Arc::new(receipt))),
                Err(error) => origin.reply(Err(to_request_error(error, round)), cx),
            }
        }
        let earliest = clients.iter().min_by_key(|(info, ..)| info.deadline.at());
        let Some(&(info, origin, _)) = earliest else { return BatchStart::Finished };

        let is_pending = cx.replica.commits.wait_for_all(Waiter::Coordinator(info.id));
        let durability = if is_pending { Durability::Pending } else { Durability::OnDisk };
        // The writer hasn't read the whole object, so it gets an empty context.
        let context = Context::default();
        let minted =
            MintedWrite { dot: None, encoded: rows[0].state.clone(), context, versions: None };
        let mut put = Self::new(info, origin, head.clone(), quorum, minted, &plan, cx);
        let batch = CommandBatch { head, clients, more_rows: MoreRows::NONE, dots: Vec::new() };
        put.commands = Some(Box::new(batch));
        put.set_rows(rows);
        match put.replicate(region_confirms, &distant, durability, ring, cx) {
            Progress::Waiting => BatchStart::Waiting(info.id, put),
            Progress::Finished => BatchStart::Finished,
        }
    }

    /// The key of each row, and the dot that the put has minted in it.
    pub(super) fn row_dots(&self) -> impl Iterator<Item = (&ObjectKey, Option<Dot>)> {
        let more = self.commands.iter().flat_map(|batch| {
            batch.more_rows.as_slice().iter().map(|(key, _)| key).zip(batch.dots.iter().copied())
        });
        std::iter::once((&self.key, self.dot)).chain(more)
    }

    /// Replaces the rows that are sent.
    pub(super) fn set_rows(&mut self, rows: Vec<MintedRow>) {
        let mut rows = rows.into_iter();
        MintedRow { key: self.key, state: self.state, dot: self.dot } =
            rows.next().expect("a put has a row");
        if let Some(batch) = &mut self.commands {
            let (more_rows, dots) = rows.map(|row| ((row.key, row.state), row.dot)).unzip();
            batch.more_rows = MoreRows::new(more_rows);
            batch.dots = dots;
        }
    }
}

/// Takes the commands out of their requests, and mints them into the local replica, or into hints if this node is a
/// fallback.
fn mint(
    key: &ObjectKey,
    commands: &mut [PendingCommand],
    plan: &WritePlan<'_>,
    cx: &mut StepContext<'_>,
) -> MintedCommands {
    let wall = cx.now.wall;
    let rounds = &cx.replica.rounds;
    let writes = CommandWrites {
        key,
        partition: plan.partition,
        rule: plan.properties.fixed.conflicts,
        round: rounds.is_known(plan.partition).then(|| rounds.get(plan.partition).0),
        wall,
        undisputed_time: undisputed_time(cx),
        is_fallback: plan.minter.hint_owner.is_some(),
    };
    let take = |pending: &mut PendingCommand| CommandWrite {
        precedence: pending.request.precedence.at(wall),
        command: std::mem::take(pending.command_mut()),
    };
    let commands = commands.iter_mut().map(take).collect();
    let first_effect = cx.out.as_slice().len();
    let minted = match plan.minter.hint_owner {
        None => writes.mint_into(cx.replica, commands, cx.store, cx.out),
        Some(owner) => {
            let Replica { commits, stamps, .. } = &mut *cx.replica;
            let mut writer = HintWriter { wall, commits, store: cx.store, out: cx.out };
            cx.hints.mint_commands(owner, &writes, commands, stamps, &mut writer)
        }
    };
    cx.out.join_writes(first_effect);
    minted
}
