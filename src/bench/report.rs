//! Prints the results as JSON or as tables.

use hdrhistogram::Histogram;
use hdrhistogram::iterators::IterationValue;
use serde_json::{Map, Value, json};
use stator_bench::{Measurement, ResourceUsage, Slot};

use crate::cli::BenchArgs;
use crate::failure::Failure;
use crate::output;

/// Builds the document that `--json` prints.
pub(super) fn to_json(measurement: &Measurement, plan: Value, args: &BenchArgs) -> Value {
    let tally = &measurement.tally;
    let seconds = measurement.elapsed.as_secs_f64();
    let operations = tally.operations();
    let mut document = json!({
        "load": plan,
        "seconds": seconds,
        "operations": operations,
        "operations_per_second": operations as f64 / seconds,
        "errors": tally.errors,
        "server_cpu_us_per_operation":
            measurement.cpu_per_operation(),
        "servers": usage_json(&measurement.usage, operations),
        "over_time": time_series(measurement, args.slot.as_secs_f64()),
    });
    for (name, histogram) in tally.by_kind() {
        document[name] = latencies_json(histogram);
        if args.histogram {
            let counts = histogram.iter_recorded();
            let count = |bucket: IterationValue<u64>| {
                json!([bucket.value_iterated_to(), bucket.count_at_value()])
            };
            document[name]["histogram"] = counts.map(count).collect();
        }
    }
    document
}

/// A histogram's summary statistics, in microseconds.
pub(crate) fn latencies_json(histogram: &Histogram<u64>) -> Value {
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

fn usage_json(usage: &ResourceUsage, operations: u64) -> Value {
    let mut document = Map::new();
    if let Some(usage) = &usage.processes {
        let stats = [
            ("cpu_us_per_operation", per_operation(usage.cpu_micros(), operations)),
            ("user_us_per_operation", per_operation(usage.user_micros, operations)),
            ("system_us_per_operation", per_operation(usage.system_micros, operations)),
            ("context_switches_per_operation", per_operation(usage.context_switches, operations)),
        ];
        document.extend(stats.map(|(name, value)| (name.to_owned(), json!(value))));
        let disk = usage.disk.as_ref();
        let written = disk.map(|disk| per_operation(disk.written, operations));
        let read = disk.map(|disk| per_operation(disk.read, operations));
        document.insert("written_bytes_per_operation".to_owned(), json!(written));
        document.insert("read_bytes_per_operation".to_owned(), json!(read));
        document.insert("resident_bytes_before".to_owned(), json!(usage.resident_before));
        document.insert("resident_bytes_after".to_owned(), json!(usage.resident_after));
    }
    if let Some(syncs) = usage.syncs {
        document.insert("syncs_per_operation".to_owned(), json!(per_operation(syncs, operations)));
    }
    Value::Object(document)
}

fn time_series(measurement: &Measurement, slot_seconds: f64) -> Vec<Value> {
    let point = |(index, slot): (usize, &Slot)| {
        json!({
            "from_seconds": index as f64 * slot_seconds,
            "operations": slot.latencies.len(),
            "errors": slot.errors,
            "p50_us": slot.latencies.value_at_quantile(0.5),
            "p99_us": slot.latencies.value_at_quantile(0.99),
            "max_us": slot.latencies.max(),
        })
    };
    measurement.tally.slots.iter().enumerate().map(point).collect()
}

/// Prints the results as tables.
pub(super) fn print(measurement: &Measurement) -> Result<(), Failure> {
    let tally = &measurement.tally;
    let seconds = measurement.elapsed.as_secs_f64();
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
        let latency = |quantile| format_micros(histogram.value_at_quantile(quantile));
        table.add_row([
            name.to_owned(),
            histogram.len().to_string(),
            format!("{:.0}", histogram.len() as f64 / seconds),
            latency(0.5),
            latency(0.9),
            latency(0.99),
            latency(0.999),
            latency(0.9999),
            format_micros(histogram.max()),
        ]);
    }
    output::print_table(&table)?;
    for line in usage_lines(&measurement.usage, tally.operations()) {
        output::line(&line)?;
    }
    for (kind, count) in &tally.errors {
        output::line(&format!("errors: {count} × {kind}"))?;
    }
    Ok(())
}

fn usage_lines(usage: &ResourceUsage, operations: u64) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(usage) = &usage.processes {
        lines.push(format!(
            "server CPU: {:.1} µs per operation ({:.1} user, {:.1} system), all --pid processes",
            per_operation(usage.cpu_micros(), operations),
            per_operation(usage.user_micros, operations),
            per_operation(usage.system_micros, operations),
        ));
        let switches = per_operation(usage.context_switches, operations);
        lines.push(format!("context switches: {switches:.2} per operation"));
        if let Some(disk) = &usage.disk {
            let (written, read) =
                (per_operation(disk.written, operations), per_operation(disk.read, operations));
            lines.push(format!("disk: {written:.0} B written, {read:.0} B read per operation"));
        }
        lines.push(format!(
            "server memory: {} before, {} after",
            output::size(usage.resident_before),
            output::size(usage.resident_after)
        ));
    }
    if let Some(syncs) = usage.syncs {
        lines.push(format!(
            "syncs: {:.3} per operation on all nodes at --endpoint",
            per_operation(syncs, operations)
        ));
    }
    lines
}

fn per_operation(amount: u64, operations: u64) -> f64 {
    amount as f64 / operations.max(1) as f64
}

/// Formats microseconds in a readable unit.
pub(crate) fn format_micros(micros: u64) -> String {
    match micros {
        0..1_000 => format!("{micros} µs"),
        1_000..1_000_000 => format!("{:.1} ms", micros as f64 / 1e3),
        _ => format!("{:.1} s", micros as f64 / 1e6),
    }
}
