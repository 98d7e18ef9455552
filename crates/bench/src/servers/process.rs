//! Reads from `/proc` what a process has used since it began.

use std::path::PathBuf;

use stator_tool::failure::Failure;

use crate::servers::UsedByProcesses;

/// The usage of one process, or of several together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    user_micros: u64,
    system_micros: u64,
    /// None if the system does not report it.
    disk: Option<Disk>,
    context_switches: u64,
    resident: u64,
}

/// Bytes written to disks and read from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disk {
    /// Bytes handed to the system for writing.
    pub written: u64,
    /// Bytes read from disks, since they were not in memory.
    pub read: u64,
}

impl Process {
    pub(super) fn read(pid: u32) -> Result<Self, Failure> {
        let process = PathBuf::from(format!("/proc/{pid}"));
        let text = |name: &str| {
            std::fs::read_to_string(process.join(name)).map_err(|error| {
                Failure::new(format!("can't read {name} of process {pid}: {error}"))
                    .try_next("set --pid to running server processes")
            })
        };
        let wrong =
            |name: &str| Failure::new(format!("/proc/{pid}/{name} has an unexpected format"));
        let (user_micros, system_micros) =
            processor_time(&text("stat")?).ok_or_else(|| wrong("stat"))?;
        let status = text("status")?;
        let resident = field(&status, "VmRSS:").ok_or_else(|| wrong("status"))? * 1024;
        // This is the only file that can't be read for other users' processes.
        let disk = text("io").ok().and_then(|io| disk(&io));
        Ok(Self {
            user_micros,
            system_micros,
            disk,
            context_switches: context_switches(&process),
            resident,
        })
    }

    pub(super) fn and(self, other: Self) -> Self {
        let disk = self.disk.zip(other.disk).map(|(one, other)| Disk {
            written: one.written + other.written,
            read: one.read + other.read,
        });
        Self {
            user_micros: self.user_micros + other.user_micros,
            system_micros: self.system_micros + other.system_micros,
            disk,
            context_switches: self.context_switches + other.context_switches,
            resident: self.resident + other.resident,
        }
    }

    /// The usage since an earlier look.
    pub(super) fn since(&self, earlier: &Self) -> UsedByProcesses {
        let disk = self.disk.zip(earlier.disk).map(|(after, before)| Disk {
            written: after.written.saturating_sub(before.written),
            read: after.read.saturating_sub(before.read),
        });
        UsedByProcesses {
            user_micros: self.user_micros.saturating_sub(earlier.user_micros),
            system_micros: self.system_micros.saturating_sub(earlier.system_micros),
            disk,
            context_switches: self.context_switches.saturating_sub(earlier.context_switches),
            resident_before: earlier.resident,
            resident_after: self.resident,
        }
    }
}

/// Fields 14 and 15 of `stat`, counted after the name, which may contain blanks and parentheses.
fn processor_time(stat: &str) -> Option<(u64, u64)> {
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
    let user: u64 = fields.nth(11)?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    let micros = |ticks: u64| ticks * 1_000_000 / rustix::param::clock_ticks_per_second().max(1);
    Some((micros(user), micros(system)))
}

/// The number after a name at the beginning of a line.
fn field(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_ascii_whitespace().next()?.parse().ok()
}

fn disk(io: &str) -> Option<Disk> {
    Some(Disk { written: field(io, "write_bytes:")?, read: field(io, "read_bytes:")? })
}

/// The context switches of all current threads. The process's own status covers only its first thread.
fn context_switches(process: &std::path::Path) -> u64 {
    let Ok(threads) = std::fs::read_dir(process.join("task")) else { return 0 };
    let of_thread = |thread: std::fs::DirEntry| {
        let status = std::fs::read_to_string(thread.path().join("status")).ok()?;
        let voluntary = field(&status, "voluntary_ctxt_switches:")?;
        Some(voluntary + field(&status, "nonvoluntary_ctxt_switches:")?)
    };
    threads.filter_map(|thread| of_thread(thread.ok()?)).sum()
}

#[cfg(test)]
mod tests;
