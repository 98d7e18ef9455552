//! Checks the budget of background work (rule 20), for the checker `bounds`.
//!
//! The world keeps an account of its own for each shard, from the states that the shard pushes and pulls. It leaves
//! out what it can't tell from a request's work, so it never has less than the shard's.

use std::collections::BTreeMap;
use std::time::Duration;

use stator_core::protocol::effect::{Effect, Input, Timer};
use stator_core::protocol::message::{ExchangeRequest, Purpose, ShardMessage};
use stator_core::protocol::observe::Observation;
use stator_core::time::{BytesPerSecond, Instant};

use super::World;
use crate::event::Process;
use crate::witness::{sent, tokens_written};

/// How far ahead of its rate a shard may be after a pause.
const BURST: Duration = Duration::from_millis(300);
/// Debt beyond this is forgiven.
const MAX_DEBT: Duration = Duration::from_secs(10);
/// How long after the last request a budget may still be cut: for the request to end and be judged, and for the
/// allowance to double from the floor to the ceiling.
const RECOVERY: Duration = Duration::from_secs(40);

pub(super) type Budgets = BTreeMap<(Process, u8), Account>;

#[derive(Debug, Default)]
pub(super) struct Account {
    /// When all work so far will have been paid for, at the rate of the ceiling.
    paid_at: Instant,
    last_request: Instant,
    is_cut: bool,
}

impl Account {
    fn spend(&mut self, now: Instant, bytes: usize, rate: BytesPerSecond) {
        let takes = Duration::from_micros(bytes as u64 * 1_000_000 / rate.get());
        self.paid_at = self.paid_at.max(now).after(takes).min(now.after(MAX_DEBT));
    }
}

impl World {
    pub(super) fn judge_budget(
        &mut self,
        at: Process,
        shard: u8,
        input: &Input,
        effects: &[Effect],
    ) {
        let (now, ceiling) = (self.now, self.pace.background);
        let account = self.budgets.entry((at, shard)).or_default();
        let mut found = None;
        if matches!(
            input,
            Input::Client(_) | Input::Peer { message: ShardMessage::ForwardPut { .. }, .. }
        ) {
            account.last_request = now;
        }
        for effect in effects {
            match effect {
                Effect::Observe(Observation::BudgetCut { allowance }) => {
                    account.is_cut = true;
                    if *allowance < BytesPerSecond::FLOOR {
                        found = Some("cut its budget below the floor");
                    }
                }
                Effect::Observe(Observation::BudgetRestored) => account.is_cut = false,
                _ => {}
            }
        }
        // Only at the end, since a paused process restores nothing.
        if self.last && account.is_cut && now > account.last_request.after(RECOVERY) {
            account.is_cut = false;
            found = Some("has not restored its budget long after the last request");
        }
        // Under a higher ceiling the allowance varies, and with it how much debt is forgiven.
        if ceiling <= BytesPerSecond::FLOOR && is_background(input) {
            account.spend(now, pulled_bytes(input, effects), ceiling);
            for bytes in sent(effects).filter_map(pushed_bytes) {
                if account.paid_at > now.after(BURST) {
                    found = Some("moved states in the background beyond its budget");
                }
                account.spend(now, bytes, ceiling);
            }
        }
        if let Some(what) = found {
            self.amiss(at.node, what);
        }
    }
}

/// Whether no read repair can result from an input. Those are never refused.
const fn is_background(input: &Input) -> bool {
    matches!(
        input,
        Input::Timer(Timer::Tick | Timer::Budget | Timer::Move)
            | Input::Peer { message: ShardMessage::ExchangeResponse { .. }, .. }
    )
}

/// The size of the states that a turn receives, unless it stores none: the shard may no longer await the answer.
fn pulled_bytes(input: &Input, effects: &[Effect]) -> usize {
    let Input::Peer { message: ShardMessage::ExchangeResponse { response: answer, .. }, .. } =
        input
    else {
        return 0;
    };
    let states = answer.states().iter().filter(|_| tokens_written(effects).next().is_some());
    states.map(|(_, state)| state.as_bytes().len()).sum()
}

/// What it costs to send a message, if that needs budget. A pull is paid for when it is answered.
fn pushed_bytes(message: &ShardMessage) -> Option<usize> {
    match message {
        ShardMessage::Replicate { purpose: Purpose::Repair, state, .. } => {
            Some(state.as_bytes().len())
        }
        ShardMessage::Exchange {
            body: ExchangeRequest::States(_) | ExchangeRequest::Ranges { .. },
            ..
        } => Some(0),
        _ => None,
    }
}
