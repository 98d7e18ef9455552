//! Prints the results as JSON, and as tables for people.

use hdrhistogram::Histogram;
use hdrhistogram::iterators::IterationValue;
use serde_json::{Map, Value, json};
use stator_bench::{Measurement, ResourceUsage, Slot};

use crate::cli::BenchArgs;
use crate::failure::Failure;
use crate::output;

/// The JSON document that `--json` prints.
pub(super) fn document(measured: &Measurement, plan: Value, args: &BenchArgs) -> Value {
    let tally = &measured.tally;
    let seconds = measured.elapsed.as_secs_f64();
    let operations = tally.operations();
    let mut document = json!({
        "load": plan,
        "seconds": seconds,
        "operations": operations,
        "operations_per_second": operations as f64 / seconds,
        "errors": tally.errors,
        "server_cpu_us_per_operation":
            measured.cpu_per_operation(),
        "servers": servers(&measured.usage, operations),
        "over_time": over_time(measured, args.slot.as_secs_f64()),
    });
    for (name, histogram) in tally.by_kind() {
        document[name] = latencies(histogram);
        if args.histogram {
            let counts = histogram.iter_recorded();
            let count =
                |at: IterationValue<u64>| json!([at.value_iterated_to(), at.count_at_value()]);
            document[name]["histogram"] = counts.map(count).collect();
        }
    }
    document
}

/// The figures of a histogram, in microseconds.
pub(crate) fn latencies(histogram: &Histogram<u64>) -> Value {
    json!({
        "operations": histogram.len(),
        "mean_us": histogram.mean(),
        "p50_us": histogram.value_at_quantile(0.5),
        "p90_us": histogram.value_at_quantile(0.9),
        "p99_us": histogram.value_at_quantile(0.99),
        "p999_us": histogram.value_at_quantile(0.999),
        "p9999_us": histogram.value_at_quantile(0.9999),
        "max_us": histogram.max(),
    })
}

fn servers(used: &ResourceUsage, operations: u64) -> Value {
    let mut document = Map::new();
    if let Some(used) = &used.processes {
        let figures = [
            ("cpu_us_per_operation", per(used.cpu_micros(), operations)),
            ("user_us_per_operation", per(used.user_micros, operations)),
            ("system_us_per_operation", per(used.system_micros, operations)),
            ("context_switches_per_operation", per(used.context_switches, operations)),
        ];
        document.extend(figures.map(|(name, figure)| (name.to_owned(), json!(figure))));
        let disk = used.disk.as_ref();
        let written = disk.map(|disk| per(disk.written, operations));
        let read = disk.map(|disk| per(disk.read, operations));
        document.insert("written_bytes_per_operation".to_owned(), json!(written));
        document.insert("read_bytes_per_operation".to_owned(), json!(read));
        document.insert("resident_bytes_before".to_owned(), json!(used.resident_before));
        document.insert("resident_bytes_after".to_owned(), json!(used.resident_after));
    }
    if let Some(syncs) = used.syncs {
        document.insert("syncs_per_operation".to_owned(), json!(per(syncs, operations)));
    }
    Value::Object(document)
}

fn over_time(measured: &Measurement, slot_seconds: f64) -> Vec<Value> {
    let point = |(number, slot): (usize, &Slot)| {
        json!({
            "from_seconds": number as f64 * slot_seconds,
            "operations": slot.latencies.len(),
            "errors": slot.errors,
            "p50_us": slot.latencies.value_at_quantile(0.5),
            "p99_us": slot.latencies.value_at_quantile(0.99),
            "max_us": slot.latencies.max(),
        })
    };
    measured.tally.slots.iter().enumerate().map(point).collect()
}

/// Prints the results as tables.
pub(super) fn print(measured: &Measurement) -> Result<(), Failure> {
    let tally = &measured.tally;
    let seconds = measured.elapsed.as_secs_f64();
    let mut table = output::table([
        "",
        "operations",
        "per second",
        "p50",
        "p90",
        "p99",
        "p99.9",
        "p99.99",
        "max",
    ]);
    for (name, histogram) in tally.by_kind() {
        if histogram.is_empty() {
            continue;
        }
        let at = |quantile| time(histogram.value_at_quantile(quantile));
        table.add_row([
            name.to_owned(),
            histogram.len().to_string(),
            format!("{:.0}", histogram.len() as f64 / seconds),
            at(0.5),
            at(0.9),
            at(0.99),
            at(0.999),
            at(0.9999),
            time(histogram.max()),
        ]);
    }
    output::print_table(&table)?;
    for line in servers_told(&measured.usage, tally.operations()) {
        output::line(&line)?;
    }
    for (kind, count) in &tally.errors {
        output::line(&format!("errors: {count} × {kind}"))?;
    }
    Ok(())
}

fn servers_told(used: &ResourceUsage, operations: u64) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(used) = &used.processes {
        lines.push(format!(
            "server CPU: {:.1} µs per operation ({:.1} user, {:.1} system), all --pid processes",
            per(used.cpu_micros(), operations),
            per(used.user_micros, operations),
            per(used.system_micros, operations),
        ));
        let switches = per(used.context_switches, operations);
        lines.push(format!("context switches: {switches:.2} per operation"));
        if let Some(disk) = &used.disk {
            let (written, read) = (per(disk.written, operations), per(disk.read, operations));
            lines.push(format!("disk: {written:.0} B written, {read:.0} B read per operation"));
        }
        lines.push(format!(
            "server memory: {} before, {} after",
            output::size(used.resident_before),
            output::size(used.resident_after)
        ));
    }
    if let Some(syncs) = used.syncs {
        lines.push(format!(
            "syncs: {:.3} per operation on all nodes at --endpoint",
            per(syncs, operations)
        ));
    }
    lines
}

fn per(amount: u64, operations: u64) -> f64 {
    amount as f64 / operations.max(1) as f64
}

/// Formats microseconds for people.
pub(crate) fn time(micros: u64) -> String {
    match micros {
        0..1_000 => format!("{micros} µs"),
        1_000..1_000_000 => format!("{:.1} ms", micros as f64 / 1e3),
        _ => format!("{:.1} s", micros as f64 / 1e6),
    }
}
