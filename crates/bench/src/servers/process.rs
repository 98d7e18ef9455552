//! Reads a process's cumulative resource usage from `/proc`.

use std::path::PathBuf;

use stator_tool::failure::Failure;

use crate::servers::ProcessUsage;

/// The usage of one process, or of several together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProcessStats {
    user_micros: u64,
    system_micros: u64,
    /// `None` if the OS does not report disk I/O.
    disk: Option<DiskIo>,
    context_switches: u64,
    resident: u64,
}

/// Disk I/O, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskIo {
    /// Bytes submitted to the kernel for writing.
    pub written: u64,
    /// Bytes read from disk, excluding page cache hits.
    pub read: u64,
}

impl ProcessStats {
    pub(super) fn read(pid: u32) -> Result<Self, Failure> {
        let dir = PathBuf::from(format!("/proc/{pid}"));
        let read_file = |name: &str| {
            std::fs::read_to_string(dir.join(name)).map_err(|error| {
                Failure::new(format!("can't read {name} of process {pid}: {error}"))
                    .with_advice("set --pid to running server processes")
            })
        };
        let malformed =
            |name: &str| Failure::new(format!("/proc/{pid}/{name} has an unexpected format"));
        let (user_micros, system_micros) =
            parse_cpu_time(&read_file("stat")?).ok_or_else(|| malformed("stat"))?;
        let status = read_file("status")?;
        let resident = field(&status, "VmRSS:").ok_or_else(|| malformed("status"))? * 1024;
        // Unlike the other files, `io` is unreadable if the process belongs to another user, so it is
        // optional.
        let disk = read_file("io").ok().and_then(|io| parse_disk_io(&io));
        Ok(Self {
            user_micros,
            system_micros,
            disk,
            context_switches: context_switches(&dir),
            resident,
        })
    }

    pub(super) fn merge(self, other: Self) -> Self {
        let disk = self
            .disk
            .zip(other.disk)
            .map(|(a, b)| DiskIo { written: a.written + b.written, read: a.read + b.read });
        Self {
            user_micros: self.user_micros + other.user_micros,
            system_micros: self.system_micros + other.system_micros,
            disk,
            context_switches: self.context_switches + other.context_switches,
            resident: self.resident + other.resident,
        }
    }

    /// The usage since an earlier snapshot.
    pub(super) fn since(&self, earlier: &Self) -> ProcessUsage {
        let disk = self.disk.zip(earlier.disk).map(|(after, before)| DiskIo {
            written: after.written.saturating_sub(before.written),
            read: after.read.saturating_sub(before.read),
        });
        ProcessUsage {
            user_micros: self.user_micros.saturating_sub(earlier.user_micros),
            system_micros: self.system_micros.saturating_sub(earlier.system_micros),
            disk,
            context_switches: self.context_switches.saturating_sub(earlier.context_switches),
            resident_before: earlier.resident,
            resident_after: self.resident,
        }
    }
}

/// Parses the user and system CPU time (fields 14 and 15 of `stat`) into microseconds. Skips past the process
/// name first, since it may contain spaces and parentheses.
fn parse_cpu_time(stat: &str) -> Option<(u64, u64)> {
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
    let user: u64 = fields.nth(11)?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    let micros = |ticks: u64| ticks * 1_000_000 / rustix::param::clock_ticks_per_second().max(1);
    Some((micros(user), micros(system)))
}

/// Parses the number on the line that starts with `name`.
fn field(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_ascii_whitespace().next()?.parse().ok()
}

fn parse_disk_io(io: &str) -> Option<DiskIo> {
    Some(DiskIo { written: field(io, "write_bytes:")?, read: field(io, "read_bytes:")? })
}

/// Sums the context switches of all live threads, because the process-level `status` file covers only the
/// main thread.
fn context_switches(process: &std::path::Path) -> u64 {
    let Ok(threads) = std::fs::read_dir(process.join("task")) else { return 0 };
    let thread_switches = |thread: std::fs::DirEntry| {
        let status = std::fs::read_to_string(thread.path().join("status")).ok()?;
        let voluntary = field(&status, "voluntary_ctxt_switches:")?;
        Some(voluntary + field(&status, "nonvoluntary_ctxt_switches:")?)
    };
    threads.filter_map(|thread| thread_switches(thread.ok()?)).sum()
}

#[cfg(test)]
mod tests;
