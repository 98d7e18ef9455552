//! Checks that the binary accepts the packaged configuration: the settings file, the command lines in
//! `compose.yaml`, the Kubernetes pod settings, and the scheduled backups.

use std::path::Path;
use std::process::Command;

use crate::harness::{Node, assert_success, free_ports, path, read, run, stator, wait_until};

/// Returns the effective settings, as printed by `serve … --print-config`.
fn settings(arguments: &[&str], variables: &[(&str, &str)]) -> String {
    let mut command = stator(&[&["serve", "--print-config"], arguments].concat());
    command.envs(variables.iter().copied());
    assert_success(&run(command))
}

/// Returns the Docker image's environment variables: listeners and data directory.
fn image_variables() -> Vec<(String, String)> {
    let dockerfile = read("Dockerfile");
    let lines = dockerfile.lines().map(|line| line.trim().trim_start_matches("ENV "));
    let assignments = lines.filter(|line| line.starts_with("STATOR_"));
    assignments
        .filter_map(|line| line.trim_end_matches(" \\").split_once('='))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

fn as_str_pairs(variables: &[(String, String)]) -> Vec<(&str, &str)> {
    variables.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect()
}

#[test]
fn settings_file_parses_as_shipped_and_uncommented() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let original = read("packaging/stator.toml");
    // Enables commented-out settings such as `#name = "n1"`.
    let uncomment = |line: &str| {
        let setting = line.strip_prefix('#').filter(|line| line.starts_with(char::is_alphabetic));
        setting.unwrap_or(line).to_owned()
    };
    let uncommented: Vec<String> = original.lines().map(uncomment).collect();
    let path = dir.path().join("stator.toml");
    let config_path = path.to_str().expect("a UTF-8 path");

    std::fs::write(&path, &original).expect("the directory is writable");
    assert!(settings(&["--config", config_path], &[]).contains("data = \"/var/lib/stator\""));

    std::fs::write(&path, uncommented.join("\n")).expect("the directory is writable");
    let secret = dir.path().join("secret");
    std::fs::write(&secret, assert_success(&run(stator(&["secret"]))))
        .expect("the directory is writable");
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    std::fs::set_permissions(&secret, mode).expect("the file is ours");
    let config = settings(&["--config", config_path], &[]);
    assert!(config.contains("join = \"n2.example:7410,n3.example:7410\""), "{config}");
    assert!(config.contains("secret: set"), "{config}");

    // The unit's sandbox allows writes only to the directories that it names.
    let unit = read("packaging/systemd/stator.service");
    let directory = |key: &str| unit.lines().find_map(|line| line.strip_prefix(key)).expect(key);
    let logs = directory("LogsDirectory=");
    assert!(config.contains(&format!("audit_log = \"/var/log/{logs}/")), "{config}");
    let state = directory("StateDirectory=");
    assert!(config.contains(&format!("data = \"/var/lib/{state}\"")), "{config}");
}

#[test]
fn compose_nodes_list_all_peers_and_one_initializes() {
    let compose = read("compose.yaml");
    let lists = compose.lines().filter_map(|line| {
        let list = line.trim().strip_prefix("command: [")?.strip_suffix(']')?;
        Some(list.replace("\", \"", "\"\u{0}\""))
    });
    let image = image_variables();
    assert_eq!(image.len(), 5, "{image:?}");
    let mut founders = vec![];
    let mut names = vec![];
    for list in lists {
        // Commas inside quotes don't separate arguments.
        let (unquoted, quoted) = list.split_once('"').expect("the peers are quoted");
        let peers = quoted.trim_end_matches('"');
        let mut args: Vec<&str> = unquoted.trim_end_matches(", ").split(", ").collect();
        args.push(peers);
        let config = settings(&args[1..], &as_str_pairs(&image));
        let name = args[2].to_owned();
        assert!(config.contains(&format!("advertise = \"{name}\"")), "{config}");
        assert!(config.contains("http = \"0.0.0.0:7411\""), "{config}");
        let mut members: Vec<String> =
            peers.split(',').map(|peer| peer.replace(":7410", "")).chain([name.clone()]).collect();
        members.sort();
        assert_eq!(members, ["n1", "n2", "n3", "n4", "n5"], "{name} and its peers");
        if config.contains("init = \"true\"") {
            founders.push(name.clone());
        }
        names.push(name);
    }
    assert_eq!(names, ["n1", "n2", "n3", "n4", "n5"]);
    assert_eq!(founders, ["n1"]);
}

#[test]
fn pods_list_all_peers_and_first_initializes() {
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
        assert_success(&run(shell));
        let config_path = path.to_str().expect("a UTF-8 path");
        let config = settings(&["--config", config_path, "--name", pod, "--advertise", pod], &[]);
        let is_founder = config.contains("init = \"true\"");
        assert_eq!(is_founder, pod == "stator-0", "{config}");
        assert!(config.contains(&format!("zone = {zone:?}")), "{config}");
        let others = (0..6).filter(|k| format!("stator-{k}") != pod);
        let peers: Vec<String> = others.map(|k| format!("stator-{k}.stator.ns.svc:7410")).collect();
        assert!(config.contains(&format!("join = {:?}", peers.join(","))), "{config}");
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

/// Parses each inline list under `key`, such as `args: [backup, "7"]`.
fn inline_lists<'a>(manifest: &'a str, key: &str) -> Vec<Vec<&'a str>> {
    let lists = manifest
        .lines()
        .filter_map(|line| line.trim().strip_prefix(key)?.strip_prefix(": [")?.strip_suffix(']'));
    lists.map(|list| list.split(", ").map(|word| word.trim_matches('"')).collect()).collect()
}

/// A node that runs with a pod's environment (TLS required) and has a backup user.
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
        assert_success(&run(stator(&["cert", "127.0.0.1", "--dir", &pod.localize("/tls/")])));
        let manifest = read("packaging/kubernetes/statefulset.yaml");
        // The harness sets the node's name and addresses.
        let skipped =
            ["STATOR_NAME", "STATOR_ADVERTISE", "STATOR_ADMIN_PORT", "STATOR_SHUTDOWN_DELAY"];
        pod.variables = inline_variables(&manifest)
            .filter(|(name, _)| name.starts_with("STATOR_") && !skipped.contains(name))
            .map(|(name, value)| (name.to_owned(), pod.localize(value)))
            .collect();
        pod.variables.push(("STATOR_ADMIN_PORT".to_owned(), free_ports(1).to_string()));
        let secret = assert_success(&run(stator(&["secret"])));
        pod.variables.push(("STATOR_SECRET".to_owned(), secret.trim().to_owned()));
        let exports: Vec<String> =
            pod.variables.iter().map(|(name, value)| format!("export {name}='{value}'")).collect();
        pod.node.start_in_shell(&exports.join(" && "), &["--init", "--partitions", "8"]);
        wait_until("the pod serves", || run(pod.exec(&["verify"])).status.success().then_some(()));

        let token = pod.exec(&["user", "add", "backup", "--token", "--grant", "backup"]);
        for (file, command) in [("backup.token", token), ("backup.key", stator(&["secret"]))] {
            let file = pod.dir.path().join(file);
            std::fs::write(file, assert_success(&run(command))).expect("the directory is writable");
        }
        pod
    }

    /// Replaces the paths and addresses of a deployment with those of this node.
    fn localize(&self, value: &str) -> String {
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
        let dirs = ["/tls/", "/etc/stator/", "/mnt/backups/"];
        let file = dirs.iter().find_map(|prefix| value.strip_prefix(prefix));
        file.map_or_else(|| value.clone(), |file| dir + file)
    }

    fn exec(&self, arguments: &[&str]) -> Command {
        let mut command = stator(arguments);
        command.envs(as_str_pairs(&self.variables));
        command
    }

    /// Runs a scheduled job's commands in order, and asserts that they produce an encrypted backup.
    fn assert_backs_up(&self, commands: &[Vec<String>], variables: &[(String, String)]) {
        assert_eq!(commands.len(), 2, "a backup and a prune: {commands:?}");
        for args in commands {
            let mut command = stator(&[]);
            command.args(args).envs(as_str_pairs(variables));
            assert_success(&run(command));
        }
        let (target, key) = (&commands[0][1], self.localize("/etc/stator/backup.key"));
        let output =
            assert_success(&run(stator(&["backup", "verify", target, "--key-file", &key])));
        assert!(output.contains("complete"), "{output}");
        assert!(!run(stator(&["backup", "verify", target])).status.success(), "not encrypted");
    }
}

#[test]
fn probes_and_health_checks_work_with_tls_and_users() {
    let pod = Pod::start();
    assert!(as_str_pairs(&pod.variables).contains(&("STATOR_TLS", "required")));
    let manifest = read("packaging/kubernetes/statefulset.yaml");
    let probes: Vec<&str> = manifest.lines().filter(|line| line.contains("httpGet:")).collect();
    assert_eq!(probes.len(), 3, "{probes:?}");
    assert!(probes.iter().all(|probe| probe.contains("scheme: HTTPS")), "{probes:?}");

    let compose = read("compose.yaml");
    let mut check = pod.exec(&inline_lists(&compose, "test")[0][2..]);
    // Unlike the pod manifest, `compose.yaml` doesn't set this variable.
    check.env_remove("STATOR_USER");
    assert_success(&run(check));
}

#[test]
fn cron_job_and_systemd_unit_create_encrypted_backups() {
    let pod = Pod::start();

    let manifest = read("packaging/kubernetes/backup.yaml");
    let target = pod.localize("/mnt/backups/cron-job");
    let expand = |word: &&str| word.replace("$(BACKUP_TARGET)", &target);
    let lists = inline_lists(&manifest, "args");
    let commands: Vec<Vec<String>> =
        lists.iter().map(|args| args.iter().map(expand).collect()).collect();
    let token = read(pod.localize("/etc/stator/backup.token"));
    let variables: Vec<(String, String)> = inline_variables(&manifest)
        .chain([("STATOR_TOKEN", token.trim())])
        .map(|(name, value)| (name.to_owned(), pod.localize(value)))
        .collect();
    pod.assert_backs_up(&commands, &variables);

    let variables: Vec<(String, String)> = read("packaging/backup.env")
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once('='))
        .map(|(name, value)| (name.to_owned(), pod.localize(value)))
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

/// During a rolling restart, old and new pods must accept each other's secret.
#[test]
fn secret_rotation_never_isolates_pods() {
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
fn debian_package_assets_exist() {
    let manifest = read("Cargo.toml");
    let (_, assets) = manifest.split_once("\nassets = [\n").expect("the package's files");
    let sources = assets.lines().map_while(|line| line.split('"').nth(1));
    let sources: Vec<&str> =
        sources.filter(|file| !Path::new(file).starts_with("target")).collect();
    assert!(sources.contains(&"packaging/systemd/stator-backup.timer"), "{sources:?}");
    for source in &sources {
        let prefix = source.split('*').next().expect("a path");
        assert!(path(prefix).exists(), "{source} is missing");
    }
    for page in walkdir::WalkDir::new(path("docs")).into_iter().flatten() {
        let pattern = page.path().with_file_name("*.md");
        let is_page = page.path().extension() == pattern.extension();
        assert!(!is_page || sources.iter().any(|source| path(source) == pattern), "{page:?}");
    }
}

#[test]
fn every_command_has_a_manual_page() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut generate = std::process::Command::new(path("packaging/generate"));
    assert!(
        generate.arg(crate::harness::BINARY).arg(dir.path()).status().expect("it runs").success()
    );
    let reference = read("docs/reference/commands.md");
    let commands = reference.lines().filter_map(|line| line.strip_prefix("## stator "));
    let commands: Vec<&str> = commands.filter(|command| !command.contains(' ')).collect();
    assert!(commands.contains(&"backup"));
    for command in commands {
        assert!(dir.path().join(format!("man/stator-{command}.1.gz")).exists(), "{command}");
    }
}
