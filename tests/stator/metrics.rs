//! Checks that a node serves exactly the metrics in docs/reference/metrics.md, and that the alerts and the dashboard
//! use only those.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::harness::{
    Cluster, Node, PARTITIONS, Redis, Request, assert_success, read, run, stderr, wait_until,
};
use crate::native;
use crate::tls::{Certificate, as_strs};

/// A metric's metadata, from the docs or from a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Metric {
    kind: String,
    labels: BTreeSet<String>,
    help: String,
}

/// Parses the table rows of docs/reference/metrics.md: `| name | type | labels | meaning |`.
fn documented_metrics() -> BTreeMap<String, Metric> {
    let text = read("docs/reference/metrics.md");
    let mut metrics = BTreeMap::new();
    for line in text.lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<&str> = line.trim_matches('|').split(" | ").map(str::trim).collect();
        let [name, kind, labels, help] = cells[..] else { panic!("not four cells: {line}") };
        let labels = labels.split('`').skip(1).step_by(2).map(str::to_owned).collect();
        let metric = Metric { kind: kind.to_owned(), labels, help: help.to_owned() };
        let previous = metrics.insert(name.trim_matches('`').to_owned(), metric);
        assert_eq!(previous, None, "{name} is listed twice");
    }
    metrics
}

/// A parsed response from `/metrics`.
#[derive(Default)]
struct MetricsPage {
    metrics: BTreeMap<String, Metric>,
    samples: Vec<(String, BTreeMap<String, String>, f64)>,
}

impl MetricsPage {
    fn scrape(node: &Node) -> Self {
        let response = node.send(&Request::get("/metrics"));
        assert_eq!(response.status, 200);
        let content_type = response.header("content-type").expect("a type");
        assert!(content_type.starts_with("text/plain; version=0.0.4"), "{content_type}");
        let mut page = Self::default();
        for line in String::from_utf8(response.body).expect("text").lines() {
            page.parse_line(line);
        }
        page
    }

    fn parse_line(&mut self, line: &str) {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            let (name, help) = rest.split_once(' ').expect("a help text");
            help.clone_into(&mut self.metrics.entry(name.to_owned()).or_default().help);
        } else if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, kind) = rest.split_once(' ').expect("a type");
            kind.clone_into(&mut self.metrics.entry(name.to_owned()).or_default().kind);
        } else {
            self.parse_sample(line);
        }
    }

    fn parse_sample(&mut self, line: &str) {
        let (series, value) = line.rsplit_once(' ').expect("a value");
        let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
        // Label values never contain quotes, commas or equals signs.
        let pairs = labels.trim_end_matches('}').split(',').filter(|pair| !pair.is_empty());
        let labels: BTreeMap<String, String> = pairs
            .map(|pair| pair.split_once('=').expect("a label"))
            .map(|(label, value)| (label.to_owned(), value.trim_matches('"').to_owned()))
            .collect();
        let family = ["_bucket", "_sum", "_count"]
            .iter()
            .filter_map(|suffix| name.strip_suffix(suffix))
            .find(|family| self.metrics.contains_key(*family))
            .unwrap_or(name);
        let metric = self.metrics.get_mut(family).unwrap_or_else(|| panic!("no type: {line}"));
        metric.labels.extend(labels.keys().filter(|label| *label != "le").cloned());
        self.samples.push((name.to_owned(), labels, value.parse().expect("a number")));
    }

    /// Sums the samples of `name` that have all the labels in `selector`.
    fn value(&self, name: &str, selector: &[(&str, &str)]) -> f64 {
        let is_match = |labels: &BTreeMap<String, String>| {
            selector.iter().all(|(label, value)| labels.get(*label).is_some_and(|v| v == value))
        };
        let values: Vec<f64> = (self.samples.iter())
            .filter(|(sample, labels, _)| sample == name && is_match(labels))
            .map(|(_, _, value)| *value)
            .collect();
        assert!(!values.is_empty(), "there is no {name} {selector:?}");
        values.iter().sum()
    }

    /// Like [`Self::value`], but for integer metrics.
    fn count(&self, name: &str, selector: &[(&str, &str)]) -> u64 {
        let value = self.value(name, selector);
        assert!(value.fract().abs() < f64::EPSILON && value >= 0.0, "{name}: {value}");
        value as u64
    }
}

fn request_count(page: &MetricsPage, api: &str, operation: &str, outcome: &str) -> u64 {
    let labels = [("door", api), ("operation", operation), ("outcome", outcome)];
    page.count("stator_requests_total", &labels)
}

#[test]
fn node_serves_exactly_the_documented_metrics() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let flags = Certificate::new(dir.path(), &["127.0.0.1"]).flags();
    let mut cluster = Cluster::with_flags(3, &as_strs(&flags));
    let node = &cluster.nodes[0];
    for number in 0..20 {
        assert_eq!(node.send(&Request::put(format!("/v1/kv/m/{number}"), "v")).status, 204);
        assert_eq!(node.send(&Request::get(format!("/v1/kv/m/{number}"))).status, 200);
    }
    assert_eq!(node.send(&Request::get("/v1/kv/m/absent")).status, 404);
    // Two concurrent puts create siblings.
    for value in ["one", "two"] {
        assert_eq!(node.send(&Request::put("/v1/kv/m/both", value)).status, 204);
    }
    assert_eq!(node.send(&Request::get("/v1/kv/m/both")).status, 300);
    assert_eq!(node.send(&Request::get("/v1/kv/m/0?r=9")).status, 422);
    let mut redis = Redis::connect(&node.resp);
    assert_eq!(redis.call(&["SET", "k", "v"]), "+OK");
    assert_success(&native::cli(node, &["put", "m", "natively", "v"]));

    let page = MetricsPage::scrape(node);
    let (served, documented) = (&page.metrics, documented_metrics());
    for (name, metric) in served {
        let expected =
            documented.get(name).unwrap_or_else(|| panic!("{name} is not listed: {metric:?}"));
        // These metrics have samples only during a ring change, or with several regions.
        if metric.labels.is_empty()
            && (name == "stator_transition_waits_for" || name.starts_with("stator_region_"))
        {
            continue;
        }
        assert_eq!(metric, expected, "{name}");
    }
    let expected =
        documented.keys().filter(|name| cfg!(target_os = "linux") || !name.starts_with("process_"));
    let missing: Vec<_> = expected.filter(|name| !served.contains_key(*name)).collect();
    assert!(missing.is_empty(), "listed and not served: {missing:?}");

    // The counters match the requests above.
    assert_eq!(request_count(&page, "http", "put", "done"), 22);
    assert_eq!(request_count(&page, "http", "get", "done"), 20);
    assert!(request_count(&page, "http", "get", "not_found") >= 1);
    assert_eq!(request_count(&page, "http", "get", "conflict"), 1);
    assert_eq!(request_count(&page, "http", "get", "invalid"), 1);
    assert_eq!(request_count(&page, "resp", "put", "done"), 1);
    // A native client picks the node itself, so sum over all nodes.
    let pages = cluster.nodes.iter().map(MetricsPage::scrape);
    assert_eq!(pages.map(|page| request_count(&page, "native", "put", "done")).sum::<u64>(), 1);
    let puts = [("door", "http"), ("operation", "put")];
    assert_eq!(page.count("stator_request_duration_seconds_count", &puts), 22);
    assert!(page.value("stator_request_duration_seconds_sum", &puts) > 0.0);
    let bucket_requests = |bucket, access| {
        page.count("stator_bucket_requests_total", &[("bucket", bucket), ("access", access)])
    };
    assert_eq!((bucket_requests("redis.0", "write"), bucket_requests("*", "write")), (1, 0));
    assert!(bucket_requests("m", "write") >= 22 && bucket_requests("m", "read") >= 22);
    let [free, size, reserve] = ["free", "size", "reserve"]
        .map(|name| page.count(&format!("stator_disk_{name}_bytes"), &[]));
    let disk = rustix::fs::statvfs(&node.data).expect("it exists");
    assert_eq!(size, disk.f_blocks * disk.f_frsize);
    assert!(0 < reserve && reserve < free && free < size, "{reserve} {free} {size}");
    assert_eq!(page.count("stator_members", &[("state", "up")]), 3);
    wait_until("all copies are known to be in sync", || {
        let page = MetricsPage::scrape(&cluster.nodes[0]);
        let losses = |keeps| page.count("stator_tolerable_node_losses", &[("keeps", keeps)]);
        let under_replicated = page.count("stator_partitions_under_replicated", &[]);
        ((losses("data"), losses("quorum"), under_replicated) == (2, 1, 0)).then_some(())
    });
    assert!(page.value("stator_store_syncs_total", &[]) >= 1.0);
    assert!(page.value("stator_store_sync_duration_seconds_sum", &[]) > 0.0);

    // The gauges reflect a node failure.
    cluster.nodes[2].kill();
    cluster.wait_down(0, "n3");
    let page = MetricsPage::scrape(&cluster.nodes[0]);
    assert_eq!(page.count("stator_peer_up", &[("peer", "n3")]), 0);
    assert_eq!(page.count("stator_peer_up", &[("peer", "n2")]), 1);
    assert!(page.value("stator_peer_phi", &[("peer", "n3")]) > 0.0);
    assert_eq!(page.count("stator_members", &[("state", "down")]), 1);
    assert_eq!(page.count("stator_tolerable_node_losses", &[("keeps", "quorum")]), 0);
    assert_eq!(page.count("stator_partitions_under_replicated", &[]), PARTITIONS as u64);
}

#[test]
fn reports_comparison_and_hint_ages() {
    // With two replicas, the third node can be a fallback.
    let mut cluster = Cluster::with_founder_flags(3, &["--init", "--replicas", "2"]);
    let replicas = MetricsPage::scrape(&cluster.nodes[0]).count("stator_replicas", &[]);
    // A restarted node compares its replicas immediately instead of after a minute.
    cluster.nodes[0].kill();
    cluster.nodes[0].start(&[]);
    wait_until("every replica has been compared", || {
        let page = MetricsPage::scrape(&cluster.nodes[0]);
        // The outstanding count is also 0 before the shards have loaded the ring, so wait for the ring too.
        let has_ring = page.count("stator_replicas", &[]) == replicas;
        let done = page.count("stator_replica_comparisons_outstanding", &[]) == 0;
        (has_ring && done).then_some(())
    });
    let page = MetricsPage::scrape(&cluster.nodes[0]);
    let oldest_age = page.value("stator_replica_comparison_oldest_age_seconds", &[]);
    assert!(oldest_age < page.value("stator_uptime_seconds", &[]), "{oldest_age}");
    cluster.wait_ready();

    cluster.nodes[2].kill();
    cluster.wait_down(0, "n3");
    for number in 0..40 {
        let put = Request::put(format!("/v1/kv/pairs/{number}?w=1"), "for whoever is away");
        assert_eq!(cluster.nodes[0].send(&put).status, 204, "{number}");
    }
    wait_until("a hint for n3 has an age", || {
        let for_n3 = [("owner", "n3")];
        let pages = || cluster.nodes[..2].iter().map(MetricsPage::scrape);
        let sum = |name: &str| pages().map(|page| page.value(name, &for_n3)).sum::<f64>();
        let has_hints = sum("stator_hints") > 0.0 && sum("stator_hint_bytes") > 0.0;
        (has_hints && sum("stator_hint_oldest_age_seconds") > 0.0).then_some(())
    });
}

#[test]
fn slow_log_has_request_id_and_timings() {
    let (_dir, node) = Node::standalone(&["--slow-request-ms", "1", "--log-format", "json"]);
    // Syncing several megabytes takes longer than a millisecond.
    let put =
        Request::put("/v1/kv/slow/heavy", vec![7; 6 << 20]).header("X-Request-Id", "order-4711");
    let response = node.send(&put);
    assert_eq!(response.header("stator-request-id").as_deref(), Some("order-4711"));
    let line = wait_until("the slow log has a line", || {
        let log = node.read_log();
        let line = log.lines().find(|line| line.contains("order-4711"))?;
        serde_json::from_str::<Value>(line).ok()
    });
    let fields = &line["fields"];
    assert_eq!((&fields["message"], &line["level"]), (&"a slow request".into(), &"WARN".into()));
    assert_eq!((&fields["door"], &fields["operation"]), (&"http".into(), &"put".into()));
    let key = fields["key"].as_str().expect("a text");
    assert!(key.starts_with("slow/#") && !key.contains("heavy"), "{line}");
    assert_eq!(fields["outcome"], "done");
    let ms = |name: &str| fields[name].as_u64().unwrap_or_else(|| panic!("{name}: {line}"));
    assert!(ms("took_ms") >= ms("at_shard_ms") && ms("took_ms") >= 1, "{line}");
    let page = MetricsPage::scrape(&node);
    assert!(page.value("stator_slow_requests_total", &[("door", "http")]) >= 1.0);
}

#[test]
fn forwarded_put_is_counted_once() {
    let cluster = Cluster::with_founder_flags(2, &["--init", "--partitions", "8"]);
    let node = &cluster.nodes[0];
    Cluster::wait_settled(node);
    assert_success(&node.cli(&["bucket", "set", "single", "n=1"]));
    for key in 0..20 {
        assert_eq!(node.send(&Request::put(format!("/v1/kv/single/{key}"), "x")).status, 204);
    }
    let labels = [("operation", "put"), ("outcome", "done")];
    let count = |node| MetricsPage::scrape(node).count("stator_coordinated_total", &labels);
    let counts: Vec<u64> = cluster.nodes.iter().map(count).collect();
    assert!(counts[1] > 0 && counts[0] + counts[1] == 20, "{counts:?}");
}

#[test]
fn bucket_labels_are_escaped_and_omit_missing_buckets() {
    let (_dir, node) = Node::standalone(&["--partitions", "8"]);
    assert_eq!(node.send(&Request::put("/v1/kv/a%22%5C%0A%FF*/k", "v")).status, 204);
    assert_eq!(node.send(&Request::get("/v1/kv/absent/k")).status, 404);
    let page = MetricsPage::scrape(&node);
    let samples = page.samples.iter().filter(|(.., count)| *count > 0.0);
    let series: Vec<_> = samples
        .filter(|(name, ..)| name == "stator_bucket_requests_total")
        .map(|(_, labels, _)| (&*labels["bucket"], &*labels["access"]))
        .collect();
    assert_eq!(series, [("a%22%5C%0A%FF%2A", "write"), ("*", "read")]);
}

#[test]
fn backup_is_audited_and_its_timestamp_survives_restart() {
    const COMPLETED_METRIC: &str = "stator_backup_completed_timestamp_seconds";
    let logs = tempfile::tempdir().expect("a temporary directory");
    let [audit, target] = ["audit.log", "backups"].map(|name| logs.path().join(name));
    let [audit, target] = [&audit, &target].map(|path| path.to_str().expect("plain"));
    let (_dir, mut node) = Node::standalone(&["--partitions", "8", "--audit-log", audit]);
    assert_eq!(node.send(&Request::put("/v1/kv/carts/a", "milk")).status, 204);
    let add = |name, grant| ["user", "add", name, "--token", "--grant", grant];
    let root = assert_success(&node.cli(&add("root", "cluster")));
    let cli = |token: &str, arguments: &[&str]| {
        let mut command = node.cli_command(arguments);
        command.env("STATOR_TOKEN", token);
        run(command)
    };
    let nightly = assert_success(&cli(&root, &add("nightly", "backup")));
    assert_success(&cli(&root, &["user", "add", "anonymous", "--grant", "monitor"]));

    let escalation = cli(&nightly, &["user", "set", "nightly", "--grant", "all:*"]);
    assert!(
        stderr(&escalation).contains("lacks the permission cluster"),
        "{}",
        stderr(&escalation)
    );
    assert_eq!(MetricsPage::scrape(&node).count("stator_failed_sign_ins_total", &[]), 0);
    assert!(!cli("wrong", &["backup", target]).status.success());
    let page = MetricsPage::scrape(&node);
    assert_eq!(
        (page.count("stator_failed_sign_ins_total", &[]), page.count(COMPLETED_METRIC, &[])),
        (1, 0)
    );

    let now = || std::time::UNIX_EPOCH.elapsed().expect("it is past").as_secs();
    let started_at = now();
    assert!(assert_success(&cli(&nightly, &["backup", target])).contains("1 object"));
    let completed_at = MetricsPage::scrape(&node).count(COMPLETED_METRIC, &[]);
    assert!((started_at..=now()).contains(&completed_at), "{started_at} {completed_at}");
    let steps = wait_until("the audit log has the end of the backup", || {
        let text = std::fs::read_to_string(audit).ok()?;
        let lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let steps: BTreeSet<String> = lines
            .filter(|line| line["event"] == "backup" && line["user"] == "nightly")
            .filter_map(|line| line["what"].as_str().map(str::to_owned))
            .collect();
        steps.contains("complete").then_some(steps)
    });
    assert_eq!(Vec::from_iter(steps), ["complete", "read objects", "read users"]);

    node.kill();
    node.start(&[]);
    node.wait_ready();
    assert_eq!(MetricsPage::scrape(&node).count(COMPLETED_METRIC, &[]), completed_at);
}

/// Returns the metric names in `text`, without histogram suffixes.
fn metric_names(text: &str, documented: &BTreeMap<String, Metric>) -> BTreeSet<String> {
    let is_name_char = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    let words = text.split(|c| !is_name_char(c));
    let names = words.filter(|word| word.starts_with("stator_") || word.starts_with("process_"));
    names
        .map(|name| {
            let family = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| {
                name.strip_suffix(suffix).filter(|family| documented.contains_key(*family))
            });
            family.unwrap_or(name).to_owned()
        })
        .collect()
}

#[test]
fn alerts_and_dashboard_use_documented_metrics() {
    let documented = documented_metrics();
    for file in ["ops/prometheus/alerts.yml", "ops/grafana/stator.json"] {
        let names = metric_names(&read(file), &documented);
        assert!(names.len() >= 15, "{file} names only {names:?}");
        let unknown: Vec<_> = names.iter().filter(|name| !documented.contains_key(*name)).collect();
        assert!(unknown.is_empty(), "{file} uses unknown metrics: {unknown:?}");
    }
}

#[test]
fn every_alert_has_reason_and_action() {
    let text = read("ops/prometheus/alerts.yml");
    let alerts: Vec<&str> = text.split("- alert: ").skip(1).collect();
    assert!(alerts.len() >= 15, "only {} alerts", alerts.len());
    for alert in alerts {
        let name = alert.lines().next().unwrap_or_default();
        for part in ["expr:", "labels: { severity: ", "summary:", "reason:", "action:"] {
            assert_eq!(alert.matches(&format!(" {part}")).count(), 1, "{name}: {part}");
        }
    }
}

#[test]
fn dashboard_panels_have_ids_titles_and_queries() {
    let dashboard: Value = serde_json::from_str(&read("ops/grafana/stator.json")).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");
    let mut ids = BTreeSet::new();
    for panel in panels {
        assert!(ids.insert(panel["id"].as_u64()), "duplicate id: {panel}");
        assert_ne!(panel["title"].as_str().unwrap_or_default(), "", "{panel}");
        if panel["type"] != "row" {
            let targets = panel["targets"].as_array().expect("targets");
            assert!(targets.iter().all(|target| target["expr"].is_string()), "{panel}");
        }
    }
    assert!(panels.len() >= 20);
}

#[test]
fn strong_database_reads_are_counted() {
    let (_dir, node) = Node::standalone(&[]);
    let mut redis = Redis::connect(&node.resp);
    for command in ["SELECT 16", "GET k", "SET k 0123456789", "GET k", "GET k", "DEL k"] {
        assert!(!redis.command(command).starts_with('-'), "{command}");
    }
    let page = MetricsPage::scrape(&node);
    let gets = ["done", "not_found"].map(|outcome| request_count(&page, "resp", "get", outcome));
    assert_eq!((gets, request_count(&page, "resp", "put", "done")), ([2, 1], 2));
    let top = node.send(&Request::get("/v1/cluster/top")).json();
    assert_eq!(top["bytes"][0]["count"], 30, "one write and two reads: {top}");
}
