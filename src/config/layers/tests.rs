use std::io::Write;

use clap::CommandFactory;

use super::*;
use crate::cli::Cli;
use crate::config::Settings;

fn environment(pairs: &[(&str, &str)]) -> std::vec::IntoIter<(OsString, OsString)> {
    let pairs: Vec<_> = pairs.iter().map(|(name, value)| (name.into(), value.into())).collect();
    pairs.into_iter()
}

fn file(text: &str) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    file.write_all(text.as_bytes()).expect("it is writable");
    file
}

#[test]
fn precedence_is_flags_environment_file_defaults() {
    let file = file("name = \"from-file\"\nzone = \"from-file\"\nweight = 7\n");
    let flags = ServeArgs {
        config: Some(file.path().to_owned()),
        name: Some("from-flag".into()),
        ..ServeArgs::default()
    };
    let variables = [("STATOR_NAME", "from-env"), ("STATOR_ZONE", "from-env"), ("HOME", "/")];
    let layers = Layers::read(&flags, environment(&variables)).expect("all are known");
    assert_eq!(layers.resolve("name", "n1"), ("from-flag".into(), Source::Flag("--name".into())));
    let from_variable = Source::Variable("STATOR_ZONE".into());
    assert_eq!(layers.resolve("zone", ""), ("from-env".into(), from_variable));
    assert_eq!(layers.resolve("weight", ""), ("7".into(), Source::File(file.path().to_owned())));
    assert_eq!(layers.resolve("peer", "d"), ("d".into(), Source::Default));
    assert_eq!(Settings::parse(&layers).expect("all are valid").weight.get(), 7);
}

#[test]
fn unknown_file_key_is_rejected_with_suggestion() {
    let file = file("nmae = \"n1\"\n");
    let flags = ServeArgs { config: Some(file.path().to_owned()), ..ServeArgs::default() };
    let failure = Layers::read(&flags, environment(&[])).expect_err("unknown");
    assert!(failure.to_string().contains("\"nmae\" (did you mean name?)"), "{failure}");
}

#[test]
fn file_accepts_hyphenated_keys_and_rejects_duplicates() {
    let read = |text: &str| {
        let file = file(text);
        let flags = ServeArgs { config: Some(file.path().to_owned()), ..ServeArgs::default() };
        Layers::read(&flags, environment(&[]))
    };
    let layers = read("max-object-bytes = \"64MB\"\n").expect("known");
    assert_eq!(Settings::parse(&layers).expect("valid").max_object_bytes, 64_000_000);
    let failure = read("max-object-bytes = 1\nmax_object_bytes = 2\n").expect_err("duplicate key");
    assert!(failure.to_string().contains("twice"), "{failure}");
}

#[test]
fn file_joins_lists_and_rejects_tables() {
    let good = file("join = [\"a:1\", \"b:2\"]\n");
    let flags = ServeArgs { config: Some(good.path().to_owned()), ..ServeArgs::default() };
    let layers = Layers::read(&flags, environment(&[])).expect("known");
    assert_eq!(Settings::parse(&layers).expect("valid").join, ["a:1", "b:2"]);

    let bad = file("[join]\na = 1\n");
    let flags = ServeArgs { config: Some(bad.path().to_owned()), ..ServeArgs::default() };
    assert!(Layers::read(&flags, environment(&[])).is_err());
}

#[test]
fn otlp_endpoint_falls_back_to_standard_variable() {
    let file = file("otlp_endpoint = \"http://file:1/\"\ntrace_ratio = 0.5\n");
    let with_file = ServeArgs { config: Some(file.path().to_owned()), ..ServeArgs::default() };
    let variables = [(OTLP_VARIABLE, "http://variable:2/v1/traces")];
    let settings = |flags: &ServeArgs, variables| {
        let layers = Layers::read(flags, environment(variables)).expect("all are known");
        Settings::parse(&layers).expect("all are valid")
    };
    let from_file = settings(&with_file, &variables);
    assert_eq!(from_file.otlp_endpoint.as_deref(), Some("http://file:1/v1/traces"));
    assert!((from_file.trace_ratio - 0.5).abs() < f64::EPSILON);
    let from_variable = settings(&ServeArgs::default(), &variables).otlp_endpoint;
    let expected = cfg!(feature = "otlp").then(|| "http://variable:2/v1/traces".to_owned());
    assert_eq!(from_variable, expected);
    assert_eq!(settings(&ServeArgs::default(), &[]).otlp_endpoint, None);
}

#[test]
fn collects_only_unknown_variables() {
    let variables = [("STATOR_NMAE", "x"), ("STATOR_ENDPOINT", "x"), ("STATOR_SECRET", "x")];
    let layers = Layers::read(&ServeArgs::default(), environment(&variables)).expect("text");
    let expected = ("STATOR_NMAE".to_owned(), Some("STATOR_NAME".to_owned()));
    assert_eq!(layers.unknown_variables, [expected]);
}

#[test]
fn variables_of_all_flags_are_known() {
    let cli = Cli::command();
    let (mut commands, mut variables) = (vec![&cli], BTreeMap::new());
    while let Some(command) = commands.pop() {
        commands.extend(command.get_subcommands());
        let names = command.get_arguments().filter_map(clap::Arg::get_env);
        variables.extend(names.map(|name| (name.to_owned(), OsString::from("/dev/null"))));
    }
    assert!(!variables.is_empty());
    let layers = Layers::read(&ServeArgs::default(), variables.into_iter()).expect("text");
    assert_eq!(layers.unknown_variables, []);
}
