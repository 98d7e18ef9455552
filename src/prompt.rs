//! Prompts for passwords and passphrases without echo.

use std::io::{self, stdin};

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

/// Reads a line from the terminal without echo. Input typed before the prompt appears is kept, so scripts
/// needn't wait for it.
pub(crate) fn read_hidden(prompt: &str) -> io::Result<String> {
    let terminal = stdin();
    let original = tcgetattr(&terminal)?;
    let mut no_echo = original.clone();
    no_echo.local_modes.remove(LocalModes::ECHO);
    tcsetattr(&terminal, OptionalActions::Now, &no_echo)?;
    anstream::eprint!("{prompt}");
    let mut line = String::new();
    let result = terminal.read_line(&mut line);
    tcsetattr(&terminal, OptionalActions::Now, &original)?;
    anstream::eprintln!();
    result?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}
