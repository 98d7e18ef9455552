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

/// Warns of something that can't be undone, and fails unless the user types `answer`. `verb` says what hasn't been done.
pub(crate) fn confirm(
    warning: &str,
    question: &str,
    answer: &str,
    verb: &str,
) -> Result<(), crate::failure::Failure> {
    use std::io::IsTerminal;

    use crate::failure::Failure;

    if !std::io::stdin().is_terminal() {
        return Err(Failure::usage(format!("{warning}; nothing was {verb} yet"))
            .with_advice("add --yes to confirm"));
    }
    anstream::eprint!("warning: {warning}. Type {question} to confirm: ");
    let mut input = String::new();
    if std::io::stdin().read_line(&mut input).is_err()
        || input.trim_end_matches(['\r', '\n']) != answer
    {
        return Err(Failure::usage(format!("that is not {question}, so nothing was {verb}")));
    }
    Ok(())
}
