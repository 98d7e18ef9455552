use super::*;

fn request(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|arg| Bytes::copy_from_slice(arg.as_bytes())).collect()
}

fn error_text(line: &str) -> String {
    let failure = Command::lookup(&request(line)).expect_err("it is refused");
    failure.to_string()
}

#[test]
fn lookup_ignores_case_and_checks_arity() {
    assert_eq!(Command::lookup(&request("gEt k")).map(|command| command.name), Ok("GET"));
    assert_eq!(error_text("GET"), "wrong number of arguments for 'get' command");
    assert_eq!(error_text("get a b"), "wrong number of arguments for 'get' command");
    assert_eq!(error_text("MSET a"), "wrong number of arguments for 'mset' command");
}

#[test]
fn unknown_command_error_matches_redis() {
    assert_eq!(
        error_text("LPUSH list a b"),
        "unknown command 'LPUSH', with args beginning with: 'list' 'a' 'b' (lists are not supported: keep a Redis for them)"
    );
    assert!(error_text("xadd log").contains("streams are not supported"));
    assert_eq!(error_text("LOOK a"), "unknown command 'LOOK', with args beginning with: 'a' ");
    let long = format!("{} {}", "x".repeat(1000), "y".repeat(1000));
    assert!(error_text(&long).len() < 400, "the echoed input is truncated");
}

#[test]
fn command_names_are_unique_and_uppercase() {
    for (index, command) in commands().map(|(_, command)| command).enumerate() {
        assert_eq!(command.name, command.name.to_ascii_uppercase());
        assert!(
            commands().take(index).all(|(_, other)| other.name != command.name),
            "{}",
            command.name
        );
        assert!(!command.summary.is_empty());
    }
}

#[test]
fn database_and_bucket_forms_name_same_key() {
    let qualified_keys = |database: u8, line: &str| {
        let arguments = request(line);
        let command = Command::lookup(&arguments).expect("it is a command");
        command
            .keys
            .qualified(database, &arguments)
            .map(|key| format!("{key:?}"))
            .collect::<Vec<_>>()
    };
    assert_eq!(qualified_keys(3, "GET k"), qualified_keys(0, "STATOR.GET redis.3 k"));
    assert_ne!(qualified_keys(0, "GET k"), qualified_keys(1, "GET k"));
    assert_ne!(qualified_keys(0, "GET k"), qualified_keys(0, "STATOR.GET redis.00 k"));
    assert_ne!(qualified_keys(0, "STATOR.GET a b/c"), qualified_keys(0, "STATOR.GET b c"));
    assert_eq!(qualified_keys(0, "MSET a 1 b 2").len(), 2);
    assert_eq!(qualified_keys(0, "DEL a b c").len(), 3);
    assert!(qualified_keys(0, "DBSIZE").is_empty());
}

#[test]
fn every_command_is_documented() {
    let manual = include_str!("../../../../docs/reference/redis.md");
    let rows: Vec<&str> = manual.lines().filter(|line| line.starts_with("| `")).collect();
    for (_, command) in commands() {
        let is_documented = rows.iter().any(|row| {
            row.split('`')
                .skip(1)
                .step_by(2)
                .any(|usage| usage.split(' ').next() == Some(command.name))
        });
        assert!(is_documented, "{} is not in docs/reference/redis.md", command.name);
    }
}
