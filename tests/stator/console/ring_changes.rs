//! The ring changes page commits only the plan that it shows, and asks before anything that can't be undone.

use super::browser::Browser;
use super::{Console, REPLICAS};
use crate::harness::{Cluster, PARTITIONS, assert_success, stdout, wait_until};

const STAGE: &str = "button[value=stage]";
const COMMIT: &str = "button[value=commit]";
const DISCARD: &str = "button[value=discard]";

#[test]
fn only_reviewed_changes_are_committed() {
    let Some(browser) = Browser::start() else { return };
    let mut cluster = Cluster::three();
    let mut console = Console { browser, host: cluster.nodes[0].http.clone() };
    console.check_changed_plan(&cluster);
    console.check_discarded_join(&mut cluster);
    console.check_death_during_replacement(&mut cluster);
    console.check_fewer_replicas(&cluster);
}

fn plan(cluster: &Cluster) -> String {
    stdout(&cluster.nodes[0].cli(&["cluster", "plan"]))
}

fn state_of(cluster: &Cluster, name: &str) -> Option<String> {
    let mut states = Cluster::states(&cluster.nodes[0])?.into_iter();
    states.find(|(node, _)| node == name).map(|(_, state)| state)
}

impl Console {
    /// Chooses a node in one of the lists of the form.
    fn choose(&mut self, list: &str, name: &str) {
        let options = format!("[...document.querySelector('{list}').options]");
        let id = self
            .browser
            .eval_string(&format!("{options}.find(o => o.text.startsWith('{name}')).value"));
        self.browser.fill(list, &id);
    }

    fn stage(&mut self, name: &str, kind: &str) {
        self.choose("#node", name);
        self.browser.fill("#kind", kind);
        self.browser.click(STAGE);
    }

    /// A change that somebody else stages after the review is neither committed nor discarded.
    fn check_changed_plan(&mut self, cluster: &Cluster) {
        let cli = |arguments: &[&str]| assert_success(&cluster.nodes[0].cli(arguments));
        for button in [COMMIT, DISCARD] {
            cli(&["cluster", "weight", "n2", "50"]);
            self.open("/changes");
            cli(&["cluster", "leave", "n3"]);
            self.browser.wait_for_text("The plan has changed since this page was opened");
            self.check_layout("changed-plan");
            self.browser.click(button);
            assert!(plan(cluster).contains("leave n3"), "it is still only staged");
            self.assert_refused("no longer the one that the page showed");
            cli(&["cluster", "discard"]);
        }
    }

    fn check_discarded_join(&mut self, cluster: &mut Cluster) {
        let seed = cluster.nodes[0].peer.clone();
        cluster.add(1, &["--weight", "150"]);
        cluster.start_joining(3, &seed);
        wait_until("the join is staged", || plan(cluster).starts_with("join n4").then_some(()));
        self.open("/changes");
        self.browser.click(DISCARD);
        self.browser.wait_for_text("Nothing is staged.");
        wait_until("n4 is listed", || plan(cluster).contains("n4 waits to join").then_some(()));
        self.open("/changes");
        self.stage("n4", "join");
        self.browser.wait_for_text("n4 joins, zone default, weight 150");
    }

    /// A node that is being replaced would be declared dead without a commit.
    fn check_death_during_replacement(&mut self, cluster: &mut Cluster) {
        cluster.nodes[2].kill();
        cluster.wait_down(0, "n3");
        self.choose("#with", "n4");
        self.stage("n3", "replace");
        self.browser.click(COMMIT);
        self.browser.wait_for_text("Committed");
        self.stage("n3", "remove-dead");
        assert_eq!(state_of(cluster, "n3").as_deref(), Some("down"));
        self.browser.wait_for_text("it takes effect at once");
        self.check_layout("declare-dead");
        self.browser.fill("#confirm", "n3");
        self.browser.click("#question button");
        self.browser.wait_for_text("Declared dead");
        self.browser.wait_for_text("No partitions are moving");
    }

    fn check_fewer_replicas(&mut self, cluster: &Cluster) {
        self.open("/changes");
        self.browser.fill("#replicas", "1");
        self.stage("n1", "replicas");
        let total = PARTITIONS * REPLICAS;
        let deleted = total - PARTITIONS;
        self.browser.wait_for_text(&format!(
            "DANGER: each partition keeps 1 of its 3 replicas, so {deleted} of the {total} copies"
        ));
        self.check_layout("fewer-replicas");
        // The node insists on the confirmation, not just the browser.
        self.browser.eval("document.querySelector('#confirm').required = false");
        self.browser.click(COMMIT);
        assert!(plan(cluster).contains("replicas 1"), "it is still only staged");
        self.assert_refused("type the new number of replicas");
        self.open("/changes");
        self.browser.fill("#confirm", "1");
        self.browser.click(COMMIT);
        self.browser.wait_for_text("Committed");
    }
}
