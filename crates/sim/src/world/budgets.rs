//! Checks that background work stays within its budget (safety rule 20). Violations are reported under
//! `bounds`.
//!
//! The world keeps its own account for each shard, based on the states that the shard pushes and pulls. It
//! ignores traffic that could belong to a client request, so it never charges more than the shard does.

use std::collections::BTreeMap;
use std::time::Duration;

use stator_core::protocol::effect::{Effect, Input, Timer};
use stator_core::protocol::message::{ExchangeRequest, Purpose, ShardMessage};
use stator_core::protocol::observe::Observation;
use stator_core::time::{BytesPerSecond, Instant};

use super::World;
use crate::event::Process;
use crate::inspect::{sent_messages, tokens_written};

/// How far ahead of its rate a shard may be after a pause.
const BURST: Duration = Duration::from_millis(300);
/// Debt beyond this is forgiven.
const MAX_DEBT: Duration = Duration::from_secs(10);
/// How long a budget may stay reduced after the last request: time for the request to finish and be
/// evaluated, and for the allowance to grow from the floor to the ceiling by doubling.
const MAX_RECOVERY_TIME: Duration = Duration::from_secs(40);

pub(super) type Budgets = BTreeMap<(Process, u8), Account>;

#[derive(Debug, Default)]
pub(super) struct Account {
    /// When all work so far will have been paid off at the ceiling rate.
    paid_at: Instant,
    last_request: Instant,
    is_cut: bool,
}

impl Account {
    fn spend(&mut self, now: Instant, bytes: usize, rate: BytesPerSecond) {
        let cost = Duration::from_micros(bytes as u64 * 1_000_000 / rate.get());
        self.paid_at = self.paid_at.max(now).after(cost).min(now.after(MAX_DEBT));
    }
}

impl World {
    /// Follows the changes of a shard's allowance, which any step can make.
    pub(super) fn check_allowance(&mut self, process: Process, shard: u8, effects: &[Effect]) {
        for effect in effects {
            let Effect::Observe(observation) = effect else { continue };
            let is_cut = match observation {
                Observation::BudgetCut { allowance } => {
                    if *allowance < BytesPerSecond::FLOOR {
                        self.report_violation(process.node, "cut its budget below the floor");
                    }
                    true
                }
                Observation::BudgetRestored => false,
                _ => continue,
            };
            self.budgets.entry((process, shard)).or_default().is_cut = is_cut;
        }
    }

    pub(super) fn check_budget(
        &mut self,
        process: Process,
        shard: u8,
        input: &Input,
        effects: &[Effect],
    ) {
        self.check_allowance(process, shard, effects);
        let (now, ceiling) = (self.now, self.tuning.background);
        let account = self.budgets.entry((process, shard)).or_default();
        let mut violation = None;
        if matches!(
            input,
            Input::Client(_) | Input::Peer { message: ShardMessage::ForwardPut { .. }, .. }
        ) {
            account.last_request = now;
        }
        // Check only at the end of the run, because a paused process can't restore its budget.
        if self.in_final_reads
            && account.is_cut
            && now > account.last_request.after(MAX_RECOVERY_TIME)
        {
            account.is_cut = false;
            violation = Some("has not restored its budget long after the last request");
        }
        // Check spending only if the rate is fixed. With a ceiling above the floor, the allowance varies, and
        // so does the amount of debt that is forgiven.
        if ceiling <= BytesPerSecond::FLOOR && is_background(input) {
            account.spend(now, pulled_bytes(input, effects), ceiling);
            for bytes in sent_messages(effects).filter_map(pushed_bytes) {
                if account.paid_at > now.after(BURST) {
                    violation = Some("moved states in the background beyond its budget");
                }
                account.spend(now, bytes, ceiling);
            }
        }
        if let Some(message) = violation {
            self.report_violation(process.node, message);
        }
    }
}

/// Whether an input triggers only budgeted work. Other inputs may trigger a read repair, which the budget
/// never refuses.
const fn is_background(input: &Input) -> bool {
    matches!(
        input,
        Input::Timer(Timer::Tick | Timer::Budget | Timer::Move)
            | Input::Peer { message: ShardMessage::ExchangeResponse { .. }, .. }
    )
}

/// Returns the size of the states that a step receives. Returns 0 if the step stores none of them, because
/// the shard may have stopped waiting for the response.
fn pulled_bytes(input: &Input, effects: &[Effect]) -> usize {
    let Input::Peer { message: ShardMessage::ExchangeResponse { response, .. }, .. } = input else {
        return 0;
    };
    let states = response.states().iter().filter(|_| tokens_written(effects).next().is_some());
    states.map(|(_, state)| state.as_bytes().len()).sum()
}

/// Returns the cost of sending a message, or `None` if it is exempt from the budget. A pull costs nothing
/// until its response arrives.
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
