//! Member state names, shared by all APIs, the console and the metrics.

use stator_core::membership::admin::MemberState;

pub const fn state_name(state: MemberState) -> &'static str {
    match state {
        MemberState::Up => "up",
        MemberState::Down => "down",
        MemberState::Joining => "joining",
        MemberState::Leaving => "leaving",
        MemberState::Removed => "removed",
    }
}
