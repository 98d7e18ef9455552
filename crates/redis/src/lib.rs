//! The Redis commands, on top of [`stator_db`].
//!
//! Each command consists of a handler and a table entry, defined together in a file under `commands`. The
//! same handler serves both kinds of database, as well as transactions and scripts: in an atomic step, it
//! runs against a [`Draft`](stator_db::Draft).
//!
//! ```text
//! command      a table entry: arity, keys, permissions, and where the command may run
//! table        all entries, and the lookup by name
//! call         one command in flight, and what it needs from its host
//! transaction  the commands between MULTI and EXEC
//! commands     the commands, by Redis's groups
//! database     the bucket of each database
//! failure, reply   errors and replies, and their encoding in RESP2 and RESP3
//! ```

mod call;
mod command;
mod commands;
pub mod database;
mod failure;
pub mod glob;
mod reply;
mod table;
mod time;
mod transaction;

pub use call::{Client, Host, object_key, parse_integer};
pub use command::{
    Access, Arity, Command, Handler, KeySpec, QualifiedKey, RequiredPermissions, SessionCommand,
    SimpleReply,
};
pub use commands::script::{Script, ScriptCommands, ScriptMemory, script_body};
pub use failure::{CommandResult, Failure};
pub use reply::{Elements, Protocol, Reply};
pub use table::{commands, find};
pub use transaction::{AtomicStep, ExecPlan, MixedPlan, QueuedCommand, Transaction};
