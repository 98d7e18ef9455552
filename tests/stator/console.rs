//! Tests the console in a real browser, on a five-node cluster with one node killed. Covers every page, live
//! updates, keyboard use, and the light, dark and phone layouts. Any browser error fails the test. The forms
//! are tested in [`data`] and [`ring_changes`].
//!
//! Skipped with a notice if Chromium isn't installed, unless `CI=true`. `STATOR_SCREENSHOTS=DIR` saves
//! screenshots of each page.

mod browser;
mod data;
mod ring_changes;

use std::path::PathBuf;
use std::process::{Child, Stdio};

use self::browser::{Browser, VIEWPORTS};
use crate::harness::{Cluster, Node, PARTITIONS, Request, wait_until};

/// The default number of replicas.
const REPLICAS: usize = 3;
const CART_QUERY: &str = "bucket=carts&key=alice";

#[test]
fn pages_render_with_one_node_down() {
    let Some(browser) = Browser::start() else { return };
    let mut cluster = Cluster::new(5);
    let mut console = Console { browser, host: cluster.nodes[0].http.clone() };
    let load = Load::start(&cluster.nodes[0]);

    let victim = create_siblings(&cluster);
    console.check_live_ring(&mut cluster, victim);
    drop(load);
    write_until_hinted(&cluster, victim);
    let name = cluster.nodes[victim].name.clone();

    console.check_overview(&name);
    console.check_keyboard_navigation();
    console.check_nodes(&name);
    console.check_buckets();
    console.check_sibling_merge(&name, &cluster);
    console.check_staged_change(&name);
    console.check_traffic(&name);
    console.check_without_javascript();
    console.check_frozen_node(&cluster);
    console.check_refusals(&mut cluster);
    console.check_key_search();
}

/// Runs `stator bench` until dropped, so that the pages have traffic to show.
struct Load(Child);

impl Load {
    fn start(node: &Node) -> Self {
        let mut bench =
            node.cli_command(&["bench", "--conns", "2", "--keys", "200", "--duration", "60s"]);
        bench.args(["--value-size", "200"]).stdout(Stdio::null()).stderr(Stdio::null());
        Self(bench.spawn().expect("the binary was built"))
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Writes two siblings to a cart. Returns the index of a primary of that cart that isn't serving the console.
fn create_siblings(cluster: &Cluster) -> usize {
    let first = &cluster.nodes[0];
    let path = "/v1/kv/carts/alice";
    for cart in ["[\"milk\",\"eggs\"]", "[\"milk\",\"tea\"]"] {
        let put = Request::put(path, cart).header("Content-Type", "application/json");
        assert_eq!(first.send(&put).status, 204);
    }
    let location = first.send(&Request::get("/v1/locate/carts/alice")).json();
    let primaries = location["primaries"].as_array().expect("primaries").iter();
    let names: Vec<&str> = primaries.filter_map(|node| node["name"].as_str()).collect();
    let is_victim = |node: &Node| node.name != first.name && names.contains(&node.name.as_str());
    cluster.nodes.iter().position(is_victim).expect("a primary that is another node")
}

/// Writes the cart until a fallback stores a hint for the dead `victim`.
fn write_until_hinted(cluster: &Cluster, victim: usize) {
    let first = &cluster.nodes[0];
    let has_hint = |node: &Node| {
        let replica = Request::get("/v1/replica/carts/alice").try_send(&node.http)?.json();
        let hints = replica["hints"].as_array()?.iter();
        let mut owners = hints.filter_map(|hint| hint["for"].as_str());
        owners.any(|owner| owner == cluster.nodes[victim].name).then_some(())
    };
    let put = Request::put("/v1/kv/carts/alice?w=all", "[\"milk\",\"coffee\"]")
        .header("Content-Type", "application/json");
    wait_until("a fallback keeps a hint of the cart", || {
        first.send(&put);
        let mut live_nodes = cluster.nodes.iter().enumerate().filter(|(index, _)| *index != victim);
        live_nodes.find_map(|(_, node)| has_hint(node))
    });
}

/// A browser, and the node whose console it shows.
struct Console {
    browser: Browser,
    host: String,
}

impl Console {
    fn url(&self, path: &str) -> String {
        format!("http://{}/console{path}", self.host)
    }

    fn open(&mut self, path: &str) {
        let url = self.url(path);
        self.browser.open(&url);
    }

    /// Asserts that the page fits every viewport and causes no browser errors. Takes screenshots if
    /// requested.
    fn check_layout(&mut self, name: &str) {
        let screenshots = std::env::var_os("STATOR_SCREENSHOTS").map(PathBuf::from);
        for viewport in VIEWPORTS {
            self.browser.viewport(viewport);
            let script =
                "document.documentElement.scrollWidth - document.documentElement.clientWidth";
            let overflow = self.browser.eval_int(script);
            assert!(overflow <= 0, "{name}, {}: {overflow} pixels overflow", viewport.name);
            if let Some(dir) = &screenshots {
                std::fs::create_dir_all(dir).expect("the directory can be made");
                let file = dir.join(format!("{name}-{}.png", viewport.name));
                self.browser.screenshot(viewport, &file);
            }
        }
        self.browser.viewport(VIEWPORTS[0]);
        let errors = self.browser.take_errors();
        assert!(errors.is_empty(), "{name}: {errors:#?}");
    }

    /// Asserts that the last form was refused with this text.
    fn assert_refused(&mut self, text: &str) {
        let error = self.browser.text(".notice.bad[role=alert]");
        assert!(error.contains(text), "{error}");
        assert!(!self.browser.take_errors().is_empty(), "the status is an error too");
    }

    /// The ring page shows a node's death without a reload.
    fn check_live_ring(&mut self, cluster: &mut Cluster, victim: usize) {
        self.open("/ring");
        self.browser.wait_for_text("5 nodes");
        assert_eq!(self.browser.count(".wheel a"), PARTITIONS);
        assert_eq!(self.browser.count(".band"), PARTITIONS * REPLICAS);
        self.browser.wait_until(
            "the stream is open",
            "document.querySelector('#live').innerText === 'live'",
        );
        cluster.nodes[victim].kill();
        self.browser.wait_for_text("5 nodes, 1 down");
        // The ring is balanced to within one replica.
        let share = PARTITIONS * REPLICAS / cluster.nodes.len();
        let pale_bands = self.browser.count(".band.down");
        assert!((share..=share + 1).contains(&pale_bands), "{pale_bands} bands are pale");
        self.check_layout("ring");
    }

    /// The overview shows each live node's free disk space, and plots the load.
    fn check_overview(&mut self, dead: &str) {
        self.open("");
        self.browser.wait_for_text(&format!("{dead} has been down for"));
        self.browser.wait_for_text(&format!("{dead} is down"));
        self.browser
            .wait_until("four disks", "document.querySelectorAll('.capacity .bar').length === 4");
        self.browser.wait_until(
            "load and latency",
            "document.querySelectorAll('.overview .curve').length >= 5",
        );
        self.check_layout("overview");
    }

    /// A partition can be opened by keyboard: Tab to the skip link, then to the field, type a number, and
    /// press Enter.
    fn check_keyboard_navigation(&mut self) {
        self.open("/ring");
        self.browser.press("Tab");
        let first = self.browser.eval_string("document.activeElement.innerText");
        assert_eq!(first, "Skip to the content");
        for _ in 0..40 {
            if self.browser.eval_string("document.activeElement.id") == "choose" {
                break;
            }
            self.browser.press("Tab");
        }
        assert_eq!(self.browser.eval_string("document.activeElement.id"), "choose");
        self.browser.press("9");
        self.browser.press_and_follow("Enter");
        self.browser.wait_for_text("Partition 9 ");
        self.browser.wait_for_text("Fallbacks, in order: ");
        assert_eq!(self.browser.count("#partition tbody tr"), REPLICAS);
        self.check_layout("partition");
        // Clicking on the ring opens another partition.
        let last = PARTITIONS - 1;
        self.browser.follow(&format!("document.querySelectorAll('.wheel a')[{last}].dispatchEvent(new MouseEvent('click', {{ bubbles: true, cancelable: true, view: window }}))"));
        self.browser.wait_for_text(&format!("Partition {last} "));
    }

    fn check_nodes(&mut self, dead: &str) {
        self.open("/nodes");
        self.browser.wait_for_text("no data: it is down");
        self.browser
            .wait_until("there are five", "document.querySelectorAll('.card').length === 5");
        self.browser.wait_for_text(&format!("for {dead} ("));
        for text in ["requests/s", "on disk", "Stator 0.", "this node", "hints it keeps"] {
            self.browser.wait_for_text(text);
        }
        self.browser
            .wait_until("phi is drawn", "document.querySelectorAll('.spark .mark').length === 4");
        self.check_layout("nodes");
    }

    fn check_buckets(&mut self) {
        self.open("/buckets");
        self.browser.wait_until("the cart is counted", "[...document.querySelectorAll('#buckets tr')].some(row => /^carts\\s+1\\s/.test(row.innerText))");
        self.check_layout("buckets");
    }

    /// Navigates to a bucket page, reloading until it lists all keys. A page scans for at most two seconds,
    /// which may not suffice on a busy machine.
    fn open_full_listing(&mut self, script: &str) {
        self.browser.follow(script);
        wait_until("the page has all keys", || {
            let is_truncated =
                self.browser.eval_string("document.body.innerText").contains("Continue search");
            if is_truncated {
                self.browser.follow("location.reload()");
            }
            (!is_truncated).then_some(())
        });
    }

    /// Navigates from the bucket list to a key, by prefix and by search. Uses a node with few partitions, so
    /// that scans are fast.
    fn check_key_search(&mut self) {
        let (_dir, node) = Node::standalone(&["--partitions", "16"]);
        self.host.clone_from(&node.http);
        let names = ["2025/mia", "2025/noah", "2026/11/mia", "2026/12/ben", "2026/12/zoe", "dave"];
        for (number, name) in names.into_iter().chain(["alice"; 3]).enumerate() {
            let put = Request::put(format!("/v1/kv/carts/{name}"), format!("[\"milk\", {number}]"));
            assert_eq!(node.send(&put).status, 204);
        }
        self.open("/buckets");
        self.browser.wait_for_text("carts");
        let click = |text: &str| {
            format!(
                "[...document.querySelectorAll('a')].find(a => a.innerText === '{text}').click()"
            )
        };
        self.open_full_listing(&click("carts"));
        self.browser.wait_for_text("3 values");
        self.check_layout("bucket");
        self.open_full_listing(&click("2026/"));
        self.open_full_listing(&click("12/"));
        self.browser.wait_for_text("zoe");
        let search = "document.querySelector('#prefix').value = '2025/';
                      document.querySelector('#text').value = 'NOA';
                      document.querySelector('#text').form.submit();";
        self.open_full_listing(search);
        self.browser.follow(&click("noah"));
        self.browser.wait_for_text("MD5 ");
        assert!(self.browser.take_errors().is_empty());
    }

    /// The key page shows the cart's siblings, and merging them there updates the stored object.
    fn check_sibling_merge(&mut self, dead: &str, cluster: &Cluster) {
        self.open(&format!("/key?{CART_QUERY}"));
        self.browser.wait_for_text(&format!("keeps a hint for {dead}"));
        self.browser.wait_for_text("3 siblings");
        self.browser.wait_for_text("no data: it is down");
        self.check_layout("key");
        self.browser.follow("[...document.querySelectorAll('a')].find(a => a.innerText.startsWith('Read and edit')).click()");
        self.browser.wait_for_text("3 siblings: keep one of them");
        let suggested = self.browser.eval_string("document.querySelector('#value').value");
        // The order depends on the ids of the actors that minted the siblings.
        let suggested: Vec<String> = serde_json::from_str(&suggested).expect("an array");
        let mut items = suggested.clone();
        items.sort_unstable();
        assert_eq!(items, ["coffee", "eggs", "milk", "tea"]);
        self.check_layout("merge");
        self.browser.follow("document.querySelector('button[value=put]').click()");
        self.browser.wait_for_text("Acknowledged");
        self.browser.wait_for_text("state A");
        let response = cluster.nodes[0].send(&Request::get("/v1/kv/carts/alice"));
        assert_eq!(response.status, 200, "one version is left");
        assert_eq!(response.json(), serde_json::json!(suggested), "the suggested merge was stored");
        self.browser.follow("document.querySelector('a.strong').click()");
        self.browser.click("button[value=delete]");
        self.browser.click("#question button");
        self.browser.wait_for_text("tombstone");
        assert_eq!(cluster.nodes[0].send(&Request::get("/v1/kv/carts/alice")).status, 404);
        assert!(self.browser.take_errors().is_empty());
    }

    /// Stages a weight change on the page, checks its plan, and discards it.
    fn check_staged_change(&mut self, dead: &str) {
        self.open("/changes");
        self.browser.wait_for_text("Nothing is staged.");
        let stage = format!(
            "const node = document.querySelector('#node');
             node.value = [...node.options].find(o => o.text.startsWith('{dead}')).value;
             document.querySelector('#kind').value = 'weight';
             document.querySelector('#weight').value = '50';
             document.querySelector('button[value=stage]').click();"
        );
        self.browser.follow(&stage);
        self.browser.wait_for_text("Staged.");
        self.browser.wait_for_text(&format!("{dead} gets weight 50"));
        self.browser.wait_for_text("Commit ring 3");
        self.check_layout("changes");
        self.browser.follow("document.querySelector('button[value=discard]').click()");
        self.browser.wait_for_text("Discarded");
        self.browser.wait_for_text("Nothing is staged.");
        assert!(self.browser.take_errors().is_empty());
    }

    fn check_traffic(&mut self, dead: &str) {
        self.open("/traffic");
        self.browser.wait_for_text(&format!("Excludes unreachable nodes: {dead}."));
        self.browser.wait_until("seven plots", "document.querySelectorAll('.plot').length === 7");
        self.browser
            .wait_until("something is drawn", "document.querySelectorAll('.curve').length > 5");
        self.check_layout("traffic");
    }

    /// A page whose node hangs says since when it is out of date, and links to the other consoles.
    fn check_frozen_node(&mut self, cluster: &Cluster) {
        let is_live = "document.querySelector('#live').innerText === 'live'";
        self.open("");
        self.browser.wait_until("the page is live", is_live);
        cluster.nodes[0].freeze();
        self.browser.wait_for_text("No updates from n1 since 20");
        assert_eq!(self.browser.text("#live"), "not connected");
        assert!(!self.browser.text("main").contains("Degraded"), "the health is unknown");
        for node in &cluster.nodes[1..] {
            assert_eq!(
                self.browser.count(&format!("#lost a[href='http://{}/console']", node.http)),
                1
            );
        }
        self.check_layout("stale");
        cluster.nodes[0].resume();
        let is_hidden = "document.querySelector('#lost').hidden";
        self.browser.wait_until("the page is live again", &format!("{is_live} && {is_hidden}"));
        self.browser.eval("document.querySelector('#live').click()");
        self.browser.wait_for_text("Paused: this page shows the cluster as it was at 20");
    }

    /// Requests that are refused for lack of replicas count as failed.
    fn check_refusals(&mut self, cluster: &mut Cluster) {
        const KEYS: usize = 100;
        cluster.nodes[1..].iter_mut().for_each(Node::kill);
        for node in &cluster.nodes[1..] {
            cluster.wait_down(0, &node.name);
        }
        for number in 0..KEYS {
            let path = format!("/v1/kv/carts/{number}");
            for request in [Request::get(&path), Request::put(&path, "v")] {
                assert_eq!(cluster.nodes[0].send(&request).status, 503);
            }
        }
        self.open("");
        let failed = "[...document.querySelectorAll('.headline span')].find(span => span.innerText.endsWith('failed'))";
        self.browser.wait_until(
            "all refusals are counted",
            &format!("Number({failed}.innerText.replace(/\\D/g, '')) >= {}", 2 * KEYS),
        );
    }

    /// Everything except live updates works without JavaScript.
    fn check_without_javascript(&mut self) {
        self.browser.set_scripts_disabled(true);
        for (path, text) in [
            ("", "Capacity"),
            ("/ring", "5 nodes, 1 down"),
            ("/nodes", "considered down"),
            ("/buckets", "carts"),
            ("/traffic", "Staleness"),
        ] {
            self.open(path);
            self.browser.wait_for_text(text);
            assert_eq!(
                self.browser.eval_string("String(document.querySelector('#live').hidden)"),
                "true"
            );
        }
        self.browser.set_scripts_disabled(false);
        let errors = self.browser.take_errors();
        assert!(errors.is_empty(), "{errors:#?}");
    }
}
