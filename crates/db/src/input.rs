//! Keeps old input from undoing newer writes (rule 2). All APIs and the simulator run this code.
//!
//! A client that hears nothing for longer than the request timeout gives up, repeats its writes at another node,
//! and goes on writing there. The first node may never learn that: in a split, the client's close doesn't arrive.
//! So a write is judged by what it has waited through:
//!
//! | the write has waited | it |
//! | --- | --- |
//! | behind a request that timed out, or through a freeze longer than its timeout | is refused |
//! | through any freeze, or as long for a replica, and its client has closed the connection | is refused |
//! | for longer than the request timeout, without a reply to its client | is *late*, and yields to newer values. If the clocks can't tell, it is refused |
//! | less | runs |
//!
//! ```text
//! age       what a connection's input has waited through
//! guard     the decision for each operation of a request
//! conflict  whether a late write would undo a newer one
//! ```

mod age;
mod conflict;
mod guard;

pub use age::{InputAge, Reading};
pub use guard::{Connection, Ending, InputGuard, Running, Step, UnsentWrite};
