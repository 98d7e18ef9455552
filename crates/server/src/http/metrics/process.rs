//! Process metrics from Linux's `/proc`, under the standard Prometheus names.

use std::fmt;
use std::fs;

use super::page::{Labels, MetricsPage, seconds};
use super::snapshot::MetricsSnapshot;

/// This process's resource usage.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Process {
    cpu_seconds: f64,
    resident_bytes: u64,
    threads: u64,
    open_files: u64,
}

impl Process {
    /// Reads `/proc/self`. Returns `None` if it is unavailable.
    pub(super) fn read() -> Option<Self> {
        let stat = fs::read_to_string("/proc/self/stat").ok()?;
        let (user_ticks, system_ticks, threads, pages) = parse_stat(&stat)?;
        let ticks = (user_ticks + system_ticks) as f64;
        let open_files = fs::read_dir("/proc/self/fd").ok()?.count() as u64;
        Some(Self {
            cpu_seconds: ticks / rustix::param::clock_ticks_per_second() as f64,
            resident_bytes: pages * rustix::param::page_size() as u64,
            threads,
            // Exclude the descriptor used to read the directory.
            open_files: open_files.saturating_sub(1),
        })
    }
}

/// Parses user ticks, system ticks, threads and resident pages from `/proc/PID/stat`. The process name, in
/// parentheses, may contain any character.
fn parse_stat(stat: &str) -> Option<(u64, u64, u64, u64)> {
    let after_name = stat.rsplit_once(") ")?.1;
    let fields: Vec<&str> = after_name.split(' ').collect();
    // Fields are numbered as in proc(5). `fields` starts at field 3, the process state.
    let number = |field: usize| fields.get(field - 3)?.trim().parse().ok();
    Some((number(14)?, number(15)?, number(20)?, number(24)?))
}

pub(super) fn write(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    page.gauges(
        "stator_build_info",
        "Always 1; the labels are the node's name and version.",
        [(
            vec![
                ("node", snapshot.name.clone()),
                ("version", env!("CARGO_PKG_VERSION").to_owned()),
            ],
            1.0,
        )],
    )?;
    page.gauge("stator_uptime_seconds", "Time since the start.", seconds(snapshot.stats.uptime))?;
    page.gauge(
        "stator_clock_offset_seconds",
        "How far the system's clock is ahead of the cluster's time; beyond 1 s either way, the node uses the cluster's.",
        snapshot.stats.clock_offset_millis as f64 / 1000.0,
    )?;
    page.gauges(
        "stator_certificate_expiry_timestamp_seconds",
        "When the certificate for TLS or one of its CAs first expires, in seconds since 1970.",
        snapshot.certificate_expires.map(|at| (Labels::new(), at as f64)),
    )?;
    let sample = |field: fn(&Process) -> f64| {
        snapshot.process.as_ref().map(|process| (Labels::new(), field(process)))
    };
    page.counters(
        "process_cpu_seconds",
        "CPU time, user and system.",
        sample(|process| process.cpu_seconds),
    )?;
    page.gauges(
        "process_resident_memory_bytes",
        "Memory in use.",
        sample(|process| process.resident_bytes as f64),
    )?;
    page.gauges("process_threads", "Threads.", sample(|process| process.threads as f64))?;
    page.gauges(
        "process_open_fds",
        "Open files and connections.",
        sample(|process| process.open_files as f64),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_name_with_spaces_and_parentheses() {
        // Set each numeric field after the name to its field number in proc(5).
        let rest: Vec<String> = (4..=30).map(|number| number.to_string()).collect();
        let stat = format!("4711 (stator (a) b) S {}\n", rest.join(" "));
        assert_eq!(parse_stat(&stat), Some((14, 15, 20, 24)));
        assert_eq!(parse_stat("4711 (stator) S 1 2"), None);
        assert_eq!(parse_stat(""), None);
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
    fn reads_own_process_stats() {
        let Some(process) = Process::read() else { return };
        assert!(process.resident_bytes > 1 << 20, "{process:?}");
        assert!(process.threads >= 1 && process.open_files >= 1, "{process:?}");
    }
}
