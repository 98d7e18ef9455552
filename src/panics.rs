//! Turns a panic in any thread or task into a failure of the command, even if nothing joins that task.

use std::panic;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::failure::{CommandResult, Exit, Failure};

/// Runs a command, and turns its success into a failure if any thread panicked.
pub(crate) fn fail_on_panic(command: impl FnOnce() -> CommandResult) -> CommandResult {
    let has_panicked = Arc::new(AtomicBool::new(false));
    let (flag, default_hook) = (Arc::clone(&has_panicked), panic::take_hook());
    panic::set_hook(Box::new(move |panic| {
        flag.store(true, Ordering::SeqCst);
        default_hook(panic);
    }));
    let result = command();
    let exit = result.as_ref().map_or_else(Failure::exit, |exit| *exit);
    if exit == Exit::Success && has_panicked.load(Ordering::SeqCst) {
        return Err(Failure::new(
            "a part of the command has crashed, so its result may be incomplete",
        )
        .with_advice("this is a bug: please report it with the message above"));
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_thread_panic_fails_command() {
        let result = fail_on_panic(|| {
            let _ = std::thread::spawn(|| panic!("a worker has a bug")).join();
            Ok(Exit::Success)
        });
        assert_eq!(result.expect_err("no success").exit(), Exit::Failed);
    }
}
