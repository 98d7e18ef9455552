//! What packages start is what the binary takes: the settings file, the command lines of
//! `compose.yaml`, the settings of Kubernetes pods, and the scheduled backups.

use std::path::Path;
use std::process::Command;

use crate::harness::{Node, path, read, run, stator, succeeds, until};

/// The settings that hold, as `serve … --print-config` prints them.
fn settings(arguments: &[&str], variables: &[(&str, &str)]) -> String {
    let mut command = stator(&[&["serve", "--print-config"], arguments].concat());
    command.envs(variables.iter().copied());
    succeeds(&run(command))
}

/// The image's listeners and data directory.
fn of_image() -> Vec<(String, String)> {
    let dockerfile = read("Dockerfile");
    let lines = dockerfile.lines().map(|line| line.trim().trim_start_matches("ENV "));
    let set = lines.filter(|line| line.starts_with("STATOR_"));
    set.filter_map(|line| line.trim_end_matches(" \\").split_once('='))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

fn borrowed(variables: &[(String, String)]) -> Vec<(&str, &str)> {
    variables.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect()
}

#[test]
fn the_settings_file_is_understood_as_it_is_and_filled_in() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let as_it_is = read("packaging/stator.toml");
    // What is only proposed: lines such as `#name = "n1"`.
    let proposed = |line: &str| {
        let named = line.strip_prefix('#').filter(|line| line.starts_with(char::is_alphabetic));
        named.unwrap_or(line).to_owned()
    };
    let filled_in: Vec<String> = as_it_is.lines().map(proposed).collect();
    let path = dir.path().join("stator.toml");
    let shown = path.to_str().expect("a path of letters");

    std::fs::write(&path, &as_it_is).expect("the directory is writable");
    assert!(settings(&["--config", shown], &[]).contains("data = \"/var/lib/stator\""));

    std::fs::write(&path, filled_in.join("\n")).expect("the directory is writable");
    let secret = dir.path().join("secret");
    std::fs::write(&secret, succeeds(&run(stator(&["secret"]))))
        .expect("the directory is writable");
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    std::fs::set_permissions(&secret, mode).expect("the file is ours");
    let told = settings(&["--config", shown], &[]);
    assert!(told.contains("join = \"n2.example:7410,n3.example:7410\""), "{told}");
    assert!(told.contains("secret: set"), "{told}");

    // The unit's sandbox allows writes only to the directories that it names.
    let unit = read("packaging/systemd/stator.service");
    let directory = |key: &str| unit.lines().find_map(|line| line.strip_prefix(key)).expect(key);
    let logs = directory("LogsDirectory=");
    assert!(told.contains(&format!("audit_log = \"/var/log/{logs}/")), "{told}");
    let state = directory("StateDirectory=");
    assert!(told.contains(&format!("data = \"/var/lib/{state}\"")), "{told}");
}

#[test]
fn five_nodes_of_compose_name_each_other_and_one_of_them_founds() {
    let compose = read("compose.yaml");
    let lists = compose.lines().filter_map(|line| {
        let list = line.trim().strip_prefix("command: [")?.strip_suffix(']')?;
        Some(list.replace("\", \"", "\"\u{0}\""))
    });
    let image = of_image();
    assert_eq!(image.len(), 5, "{image:?}");
    let mut founders = vec![];
    let mut names = vec![];
    for list in lists {
        // Commas within quotes belong to the word.
        let (plain, quoted) = list.split_once('"').expect("the peers are quoted");
        let peers = quoted.trim_end_matches('"');
        let mut words: Vec<&str> = plain.trim_end_matches(", ").split(", ").collect();
        words.push(peers);
        let told = settings(&words[1..], &borrowed(&image));
        let name = words[2].to_owned();
        assert!(told.contains(&format!("advertise = \"{name}\"")), "{told}");
        assert!(told.contains("http = \"0.0.0.0:7411\""), "{told}");
        let mut all: Vec<String> =
            peers.split(',').map(|peer| peer.replace(":7410", "")).chain([name.clone()]).collect();
        all.sort();
        assert_eq!(all, ["n1", "n2", "n3", "n4", "n5"], "{name} and its peers");
        if told.contains("init = \"true\"") {
            founders.push(name.clone());
        }
        names.push(name);
    }
    assert_eq!(names, ["n1", "n2", "n3", "n4", "n5"]);
    assert_eq!(founders, ["n1"]);
}

#[test]
fn pods_name_each_other_and_the_first_founds() {
    let manifest = read("packaging/kubernetes/statefulset.yaml");
    let (_, rest) = manifest.split_once("            - |\n").expect("the script of the seeds");
    let script: Vec<&str> =
        rest.lines().take_while(|line| line.starts_with("              ")).collect();
    let script = script.join("\n");
    let dir = tempfile::tempdir().expect("a temporary directory");
    let founders = inline_variables(&manifest).find(|(name, _)| *name == "FOUNDERS");
    let (_, founders) = founders.expect("the number of founders");
    assert!(manifest.contains(&format!("  replicas: {founders}\n")), "all pods are founders");
    // Before Kubernetes 1.35, pods have no zone.
    for (pod, zone) in [("stator-0", "eu-1a"), ("stator-3", ""), ("stator-6", "eu-1c")] {
        let path = dir.path().join(pod);
        let mut shell = Command::new("sh");
        shell.args(["-eu", "-c", &script]);
        shell.envs([("POD_NAME", pod), ("POD_NAMESPACE", "ns"), ("FOUNDERS", founders)]);
        shell.env("CONFIG", &path).env("ZONE", zone);
        succeeds(&run(shell));
        let shown = path.to_str().expect("a path of letters");
        let told = settings(&["--config", shown, "--name", pod, "--advertise", pod], &[]);
        let founds = told.contains("init = \"true\"");
        assert_eq!(founds, pod == "stator-0", "{told}");
        assert_eq!(told.contains(&format!("zone = {zone:?}")), !zone.is_empty(), "{told}");
        let others = (0..6).filter(|k| format!("stator-{k}") != pod);
        let peers: Vec<String> = others.map(|k| format!("stator-{k}.stator.ns.svc:7410")).collect();
        assert!(told.contains(&format!("join = {:?}", peers.join(","))), "{told}");
    }
}

/// A manifest's variables of the form `- { name: NAME, value: VALUE }`.
fn inline_variables(manifest: &str) -> impl Iterator<Item = (&str, &str)> {
    manifest.lines().filter_map(|line| {
        let entry = line.trim().strip_prefix("- { name: ")?.strip_suffix(" }")?;
        let (name, value) = entry.split_once(", value: ")?;
        Some((name, value.trim_matches('"')))
    })
}

/// The words of each list such as `args: [backup, "7"]`.
fn inline_lists<'a>(manifest: &'a str, key: &str) -> Vec<Vec<&'a str>> {
    let lists = manifest
        .lines()
        .filter_map(|line| line.trim().strip_prefix(key)?.strip_prefix(": [")?.strip_suffix(']'));
    lists.map(|list| list.split(", ").map(|word| word.trim_matches('"')).collect()).collect()
}

/// A node with the variables of a pod, so with TLS required, and with a user for backups.
struct Pod {
    node: Node,
    dir: tempfile::TempDir,
    /// The container's environment, which `kubectl exec` inherits.
    variables: Vec<(String, String)>,
}

impl Pod {
    fn start() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let node = Node::new(dir.path(), "stator-0");
        let mut pod = Self { node, dir, variables: vec![] };
        succeeds(&run(stator(&["cert", "127.0.0.1", "--dir", &pod.local("/tls/")])));
        let manifest = read("packaging/kubernetes/statefulset.yaml");
        // The harness sets the node's name and addresses.
        let skipped = ["STATOR_NAME", "STATOR_ADVERTISE", "STATOR_SHUTDOWN_DELAY"];
        pod.variables = inline_variables(&manifest)
            .filter(|(name, _)| name.starts_with("STATOR_") && !skipped.contains(name))
            .map(|(name, value)| (name.to_owned(), pod.local(value)))
            .collect();
        let secret = succeeds(&run(stator(&["secret"])));
        pod.variables.push(("STATOR_SECRET".to_owned(), secret.trim().to_owned()));
        let exports: Vec<String> =
            pod.variables.iter().map(|(name, value)| format!("export {name}='{value}'")).collect();
        pod.node.start_behind(&exports.join(" && "), &["--init", "--partitions", "8"]);
        until("the pod serves", || run(pod.exec(&["verify"])).status.success().then_some(()));

        let token = pod.exec(&["user", "add", "backup", "--token", "--grant", "backup"]);
        for (file, command) in [("backup.token", token), ("backup.key", stator(&["secret"]))] {
            let file = pod.dir.path().join(file);
            std::fs::write(file, succeeds(&run(command))).expect("the directory is writable");
        }
        pod
    }

    /// Replaces the paths and addresses of a deployment with those of this node.
    fn local(&self, value: &str) -> String {
        let dir = format!("{}/", self.dir.path().display());
        let hosts = ["$(STATOR_ADVERTISE)", "stator-client.$(NAMESPACE).svc", "stator.example"];
        if hosts.iter().any(|host| value.ends_with(&format!("://{host}:7411"))) {
            let (scheme, _) = value.split_once("://").expect("a URL");
            return format!("{scheme}://{}", self.node.http);
        }
        let value = value
            .replace("/tls/tls.crt", "/tls/127.0.0.1.pem")
            .replace("/tls/tls.key", "/tls/127.0.0.1-key.pem")
            .replace("/tls/ca.crt", "/tls/ca.pem")
            .replace("/backup/key", "/tls/backup.key");
        let folders = ["/tls/", "/etc/stator/", "/mnt/backups/"];
        let file = folders.iter().find_map(|folder| value.strip_prefix(folder));
        file.map_or_else(|| value.clone(), |file| dir + file)
    }

    fn exec(&self, arguments: &[&str]) -> Command {
        let mut command = stator(arguments);
        command.envs(borrowed(&self.variables));
        command
    }

    /// Runs a scheduled job's commands in order. They must leave a backup that only the key opens.
    fn assert_backs_up(&self, commands: &[Vec<String>], variables: &[(String, String)]) {
        assert_eq!(commands.len(), 2, "a backup and a prune: {commands:?}");
        for words in commands {
            let mut command = stator(&[]);
            command.args(words).envs(borrowed(variables));
            succeeds(&run(command));
        }
        let (target, key) = (&commands[0][1], self.local("/etc/stator/backup.key"));
        let verified = succeeds(&run(stator(&["backup", "verify", target, "--key-file", &key])));
        assert!(verified.contains("complete"), "{verified}");
        assert!(!run(stator(&["backup", "verify", target])).status.success(), "not encrypted");
    }
}

#[test]
fn probes_and_health_checks_work_with_tls_and_users() {
    let pod = Pod::start();
    assert!(borrowed(&pod.variables).contains(&("STATOR_TLS", "required")));
    let manifest = read("packaging/kubernetes/statefulset.yaml");
    let probes: Vec<&str> = manifest.lines().filter(|line| line.contains("httpGet:")).collect();
    assert_eq!(probes.len(), 3, "{probes:?}");
    assert!(probes.iter().all(|probe| probe.contains("scheme: HTTPS")), "{probes:?}");

    let compose = read("compose.yaml");
    let mut check = pod.exec(&inline_lists(&compose, "test")[0][2..]);
    // Compose doesn't set it.
    check.env_remove("STATOR_USER");
    succeeds(&run(check));
}

#[test]
fn the_cron_job_and_the_backup_unit_leave_encrypted_backups() {
    let pod = Pod::start();

    let manifest = read("packaging/kubernetes/backup.yaml");
    let target = pod.local("/mnt/backups/cron-job");
    let expand = |word: &&str| word.replace("$(BACKUP_TARGET)", &target);
    let lists = inline_lists(&manifest, "args");
    let commands: Vec<Vec<String>> =
        lists.iter().map(|words| words.iter().map(expand).collect()).collect();
    let token = read(pod.local("/etc/stator/backup.token"));
    let variables: Vec<(String, String)> = inline_variables(&manifest)
        .chain([("STATOR_TOKEN", token.trim())])
        .map(|(name, value)| (name.to_owned(), pod.local(value)))
        .collect();
    pod.assert_backs_up(&commands, &variables);

    let variables: Vec<(String, String)> = read("packaging/backup.env")
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once('='))
        .map(|(name, value)| (name.to_owned(), pod.local(value)))
        .collect();
    let expand = |word: &str| {
        let variable = variables.iter().find(|(name, _)| word == format!("${{{name}}}"));
        variable.map_or(word, |(_, value)| value).to_owned()
    };
    let commands: Vec<Vec<String>> = read("packaging/systemd/stator-backup.service")
        .lines()
        .filter_map(|line| line.strip_prefix("ExecStart=/usr/bin/stator "))
        .map(|line| line.split(' ').map(expand).collect())
        .collect();
    pod.assert_backs_up(&commands, &variables);
}

/// Restarted and waiting pods run side by side, so each must accept the secret that the other uses.
#[test]
fn no_round_of_the_secret_rotation_cuts_a_pod_off() {
    let example = read("packaging/kubernetes/secret.example.yaml");
    let mut rounds = vec![vec!["old"]];
    rounds.extend(example.lines().filter(|line| line.starts_with("#   ")).filter_map(|line| {
        let secrets = line.split_once(": ")?.1.split(" (").next()?;
        Some(secrets.split(", ").collect())
    }));
    assert_eq!(rounds.last(), Some(&vec!["new"]));
    for pair in rounds.windows(2) {
        assert!(pair[0].contains(&pair[1][0]) && pair[1].contains(&pair[0][0]), "{pair:?}");
    }
}

#[test]
fn the_debian_package_names_files_that_exist() {
    let manifest = read("Cargo.toml");
    let (_, assets) = manifest.split_once("\nassets = [\n").expect("the package's files");
    let sources = assets.lines().map_while(|line| line.split('"').nth(1));
    let sources: Vec<&str> =
        sources.filter(|file| !Path::new(file).starts_with("target")).collect();
    assert!(sources.contains(&"packaging/systemd/stator-backup.timer"), "{sources:?}");
    for source in sources {
        assert!(path(source).exists(), "{source} is missing");
    }
}
