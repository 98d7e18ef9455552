use stator_core::object::context::ContextError;
use stator_core::quorum::ImpossibleQuorum;
use stator_core::token::Partition;

use super::*;

#[test]
fn request_errors_map_to_prefixes() {
    for (error, prefix) in [
        (RequestError::Context(ContextError::Forged), "CONTEXT"),
        (RequestError::Quorum(ImpossibleQuorum::Zero { name: "w" }), "ERR"),
        (RequestError::TooManySiblings { siblings: 101, max: 100 }, "ERR"),
        (RequestError::NotEnoughReplicas { needed: 2, reachable: 1 }, "REFUSED"),
        (RequestError::Overloaded, "REFUSED"),
        (RequestError::Moving { partition: Partition::new(1) }, "REFUSED"),
        (RequestError::DiskReserve, "REFUSED"),
        (RequestError::NotMember, "REFUSED"),
        (RequestError::Expired, "REFUSED"),
        (RequestError::ReadTimeout { needed: 2, received: 1 }, "REFUSED"),
        (RequestError::Damaged("checksum".to_owned()), "REFUSED"),
        (RequestError::Indeterminate { needed: 2, acked: 1 }, "INDETERMINATE"),
    ] {
        let detail = error.to_string();
        let failure = Failure::from(error);
        assert_eq!(failure.to_string(), detail);
        assert_eq!(failure.is_indeterminate(), prefix == "INDETERMINATE");
        let Reply::Error(text) = failure.into_reply() else { panic!("it is an error") };
        assert_eq!(text, format!("{prefix} {detail}"));
    }
}
