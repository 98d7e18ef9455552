//! `stator secret`.

use std::io::IsTerminal;

use stator_client::credential_file;
use stator_wire::secret::{ClientKey, Secret};

use crate::cli::SecretArgs;
use crate::config::{
    WEAK_SECRET_WARNING, admin_token_from_env, derive_from_passphrase, generate, is_guessable,
    secret_from_env,
};
use crate::failure::{CommandResult, Exit, Failure};
use crate::output::line;
use crate::{private_files, prompt};

/// Prints a new cluster secret, or the client key or admin token derived from the current secret. Nothing
/// else is written to stdout.
pub(super) fn run(args: &SecretArgs) -> CommandResult {
    private_files::restrict_stdout()?;
    if args.passphrase {
        line(&derive_from_passphrase(&read_passphrase()?)?)?;
        return Ok(Exit::Success);
    }
    if args.admin {
        let token = admin_token_from_env()?.ok_or_else(|| {
            Failure::usage("there is no cluster secret")
                .with_advice("set STATOR_SECRET, or STATOR_SECRET_FILE to the name of its file")
        })?;
        line(&token)?;
        return Ok(Exit::Success);
    }
    if !args.client {
        line(&generate()?)?;
        return Ok(Exit::Success);
    }
    let secret = secret_from_env()?;
    if secret.is_none() {
        anstream::eprintln!(
            "warning: neither STATOR_SECRET nor STATOR_SECRET_FILE is set: this is the key for \
             clusters without a secret, which only work on loopback"
        );
    }
    if secret.as_deref().is_some_and(is_guessable) {
        anstream::eprintln!("warning: {WEAK_SECRET_WARNING}");
    }
    let secret = Secret::new(secret.unwrap_or_default().into_bytes());
    line(&ClientKey::derive(&secret).expose())?;
    Ok(Exit::Success)
}

/// Prompts for a passphrase without echo, or reads the first line of stdin.
fn read_passphrase() -> Result<String, Failure> {
    let read_error =
        |error: std::io::Error| Failure::new(format!("can't read the passphrase: {error}"));
    if std::io::stdin().is_terminal() {
        return prompt::read_hidden("Passphrase: ").map_err(read_error);
    }
    // Don't read to EOF: the writer may keep the pipe open.
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).map_err(read_error)?;
    credential_file::decode(line.as_bytes()).map_err(read_error)
}
