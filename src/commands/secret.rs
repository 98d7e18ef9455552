//! `stator secret`.

use std::io::IsTerminal;

use stator_client::credential_file;
use stator_wire::secret::{ClientKey, Secret};

use crate::cli::SecretArgs;
use crate::config::{
    GUESSABLE, admin_token_of_environment, generate, is_guessable, of_passphrase,
    secret_of_environment,
};
use crate::failure::{CommandResult, Exit, Failure};
use crate::output::line;
use crate::prompt;

/// Prints a new cluster secret, or the client key for the current one, and nothing else.
pub(super) fn run(args: &SecretArgs) -> CommandResult {
    if args.passphrase {
        line(&of_passphrase(&passphrase()?)?)?;
        return Ok(Exit::Success);
    }
    if args.admin {
        let token = admin_token_of_environment()?.ok_or_else(|| {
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
    let secret = secret_of_environment()?;
    if secret.is_none() {
        anstream::eprintln!(
            "warning: neither STATOR_SECRET nor STATOR_SECRET_FILE is set: this is the key for \
             clusters without a secret, which only work on loopback"
        );
    }
    if secret.as_deref().is_some_and(is_guessable) {
        anstream::eprintln!("warning: {GUESSABLE}");
    }
    let secret = Secret::new(secret.unwrap_or_default().into_bytes());
    line(&ClientKey::derive(&secret).expose())?;
    Ok(Exit::Success)
}

/// Asks for a passphrase without showing it, or reads the first line of stdin.
fn passphrase() -> Result<String, Failure> {
    let unreadable =
        |error: std::io::Error| Failure::new(format!("can't read the passphrase: {error}"));
    if std::io::stdin().is_terminal() {
        return prompt::hidden("Passphrase: ").map_err(unreadable);
    }
    // The writer may keep the pipe open.
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).map_err(unreadable)?;
    credential_file::decode(line.as_bytes()).map_err(unreadable)
}
