//! The Redis commands, on top of [`stator_db`].
//!
//! A command is one function and one row, side by side in a file of `commands`. The same function serves both kinds of database,
//! transactions and scripts: for an atomic step it gets the database of a [`Draft`](stator_db::Draft).
//!
//! ```text
//! command      what a row says: arity, keys, rights, and where the command may run
//! table        all rows, and the lookup by name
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

pub use call::{Client, Host, integer, object_key};
pub use command::{Access, Arity, Command, Handler, Keys, QualifiedKey, Rights, Session};
pub use commands::script::{Script, ScriptCommands, ScriptMemory, script_body};
pub use failure::{Answer, Failure};
pub use reply::{Elements, Protocol, Reply};
pub use table::{commands, find};
pub use transaction::{AtomicStep, MixedPlan, Plan, Queued, Transaction};
