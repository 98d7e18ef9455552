//! Turns a panic in any thread or task into a failure of the command, even if nothing joins that task.

use std::panic;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::failure::{CommandResult, Exit, Failure};

/// Executes a command. It doesn't succeed if anything has panicked meanwhile.
pub(crate) fn fail_on_panic(command: impl FnOnce() -> CommandResult) -> CommandResult {
    let has_panicked = Arc::new(AtomicBool::new(false));
    let (flag, print) = (Arc::clone(&has_panicked), panic::take_hook());
    panic::set_hook(Box::new(move |panic| {
        flag.store(true, Ordering::SeqCst);
        print(panic);
    }));
    let ended = command();
    let exit = ended.as_ref().map_or_else(Failure::exit, |exit| *exit);
    if exit == Exit::Success && has_panicked.load(Ordering::SeqCst) {
        return Err(Failure::new(
            "a part of the command has crashed, so its result may be incomplete",
        )
        .with_advice("this is a bug: please report it with the message above"));
    }
    ended
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_that_nobody_joins_fails_the_command() {
        let ended = fail_on_panic(|| {
            let _ = std::thread::spawn(|| panic!("a worker has a bug")).join();
            Ok(Exit::Success)
        });
        assert_eq!(ended.expect_err("no success").exit(), Exit::Failed);
    }
}
