use super::*;

fn ticks_per_second() -> u64 {
    rustix::param::clock_ticks_per_second()
}

#[test]
fn parses_stat_with_parentheses_in_name() {
    let stat = "7 (a) b (c) S 1 2 3 4 5 6 7 8 9 10 40 2 13 14";
    let tick = 1_000_000 / ticks_per_second();
    assert_eq!(parse_cpu_time(stat), Some((40 * tick, 2 * tick)));
    assert_eq!(parse_cpu_time("7 (a) S 1"), None);
}

#[test]
fn field_matches_whole_name() {
    let io = "rchar: 1\nwchar: 2\nread_bytes: 4096\nwrite_bytes: 8192\ncancelled_write_bytes: 5\n";
    assert_eq!(parse_disk_io(io), Some(DiskIo { written: 8192, read: 4096 }));
    let status = "VmHWM:\t  200 kB\nVmRSS:\t  100 kB\nvoluntary_ctxt_switches:\t5\n\
                  nonvoluntary_ctxt_switches:\t7\n";
    assert_eq!(field(status, "VmRSS:"), Some(100));
    assert_eq!(field(status, "voluntary_ctxt_switches:"), Some(5));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn reads_own_process_and_rejects_unknown_pid() {
    let stats = ProcessStats::read(std::process::id()).expect("own process");
    assert!(stats.resident > 100_000 && stats.context_switches > 0, "{stats:?}");
    let error = ProcessStats::read(u32::MAX).expect_err("no such process").to_string();
    assert!(error.contains("can't read"), "{error}");
}

#[test]
fn merges_processes_and_subtracts_baseline() {
    let process = |number: u64| ProcessStats {
        user_micros: 10 * number,
        system_micros: 20 * number,
        disk: Some(DiskIo { written: 30 * number, read: 40 * number }),
        context_switches: 50 * number,
        resident: 60 * number,
    };
    let (before, after) = (process(1).merge(process(2)), process(5).merge(process(6)));
    assert_eq!(before, process(3));
    let usage = after.since(&before);
    assert_eq!((usage.user_micros, usage.system_micros), (80, 160));
    assert_eq!(usage.disk, Some(DiskIo { written: 240, read: 320 }));
    assert_eq!(
        (usage.context_switches, usage.resident_before, usage.resident_after),
        (400, 180, 660)
    );
    let other_user = ProcessStats { disk: None, ..process(9) };
    assert_eq!(other_user.merge(process(1)).since(&before).disk, None);
}
