//! Captures the combined logs of all nodes in this process, so that tests can check log messages.

use std::io;
use std::sync::OnceLock;

use parking_lot::Mutex;
use tracing_subscriber::EnvFilter;

static LOG_BUFFER: Mutex<Vec<u8>> = Mutex::new(Vec::new());
static INIT: OnceLock<()> = OnceLock::new();

struct LogWriter;

impl io::Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG_BUFFER.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts capturing the logs of all nodes.
pub(crate) fn capture() {
    INIT.get_or_init(|| {
        let filter = EnvFilter::new("stator_node=debug");
        let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false);
        // Fails if a subscriber is already installed, in which case the tests that check the log fail too.
        let _ = subscriber.with_writer(|| LogWriter).try_init();
    });
}

/// Counts the log lines that contain all of `words`.
pub(crate) fn count_lines(words: &[&str]) -> usize {
    let buffer = LOG_BUFFER.lock();
    let text = String::from_utf8_lossy(&buffer);
    text.lines().filter(|line| words.iter().all(|word| line.contains(word))).count()
}
