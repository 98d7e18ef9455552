//! The names of member states, as all APIs, the console and the metrics report them.

use stator_core::membership::admin::MemberState;

pub(crate) const fn state_name(state: MemberState) -> &'static str {
    match state {
        MemberState::Up => "up",
        MemberState::Down => "down",
        MemberState::Joining => "joining",
        MemberState::Leaving => "leaving",
        MemberState::Removed => "removed",
    }
}
