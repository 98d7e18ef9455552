//! `SCRIPT`, which manages this node's script cache.

use std::time::Duration;

use bytes::Bytes;
use stator_core::admission::UserId;
use stator_redis::{CommandResult, Failure, Reply, script_body};
use stator_script::ScriptError;

use super::subcommands::other_subcommand;
use crate::resp::api_state::ApiState;

/// The time limit for checking that a script compiles, which can take quadratic time. On timeout, the script
/// is cached unchecked, and any error is reported when it runs.
const CHECK_TIMEOUT: Duration = Duration::from_millis(50);

/// `SCRIPT LOAD script`, `SCRIPT EXISTS digest …` and `SCRIPT FLUSH`.
pub(super) fn script(api: &ApiState, user: UserId, arguments: &[Bytes]) -> CommandResult {
    let rest = arguments.get(2..).unwrap_or_default();
    let name = arguments.get(1).map(|name| name.to_ascii_uppercase()).unwrap_or_default();
    match (&name[..], rest) {
        (b"LOAD", [source]) => {
            let digest = api.scripts.insert(user, source)?;
            if let Err(ScriptError::Raised(text)) =
                stator_script::check(&script_body(source)?.0, CHECK_TIMEOUT)
            {
                return Err(Failure::Raised(text));
            }
            Ok(Reply::text(digest))
        }
        (b"EXISTS", [_, ..]) => {
            let is_known = |digest: &Bytes| api.scripts.get(digest).is_some();
            Ok(Reply::Array(rest.iter().map(|digest| Reply::flag(is_known(digest))).collect()))
        }
        (b"FLUSH", [] | [_]) => {
            api.scripts.clear();
            Ok(Reply::OK)
        }
        (b"LOAD" | b"EXISTS" | b"FLUSH", _) => Err(Failure::wrong_arity("script")),
        _ => {
            let usage = [
                "EXISTS <sha1> [<sha1> ...]",
                "    Return whether the node has these scripts.",
                "FLUSH",
                "    Forget all scripts.",
                "LOAD <script>",
                "    Keep a script for EVALSHA.",
            ];
            other_subcommand("SCRIPT", &usage, arguments.get(1..).unwrap_or_default())
        }
    }
}
