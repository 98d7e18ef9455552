//! Generates Rust code from the `.proto` files, and compares it with the checked-in code.

use std::path::Path;

use prost_build::{Config, Module};

/// The schema files. Each declares a package of the same name.
const PACKAGES: [&str; 3] = ["client", "common", "peer"];

/// Generates the Rust code for one package.
fn generate(schema: &Path, package: &str) -> String {
    let descriptors = protox::compile([format!("{package}.proto")], [schema])
        .unwrap_or_else(|error| panic!("{error:?}"));
    let module = Module::from_protobuf_package_name;
    let requests = descriptors.file.into_iter().map(|file| (module(file.package()), file));
    let modules = Config::new()
        // Keys, states and values share the bytes of their frame.
        .bytes(["."])
        // Omit the schema's comments, which are not written for rustdoc.
        .disable_comments(["."])
        .generate(requests.collect())
        .expect("the schema is valid");
    // Public types would add their conversions to the crate's API.
    let code = modules[&module(&format!("stator.{package}"))].replace("pub ", "pub(crate) ");
    format!("// Source: crates/wire/schema/{package}.proto. Do not edit.\n{code}")
}

#[test]
fn generated_code_matches_schema() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for package in PACKAGES {
        let generated = generate(&root.join("schema"), package);
        let file = root.join(format!("src/proto/generated/{package}.rs"));
        if std::env::var_os("UPDATE_PROTO").is_some() {
            std::fs::write(&file, &generated).expect("the file can be written");
        }
        let checked_in = std::fs::read_to_string(&file).expect("the file can be read");
        assert!(
            checked_in.replace("\r\n", "\n") == generated,
            "{} differs from {package}.proto: run this test again with UPDATE_PROTO=1, and review \
             the difference",
            file.display()
        );
    }
}
