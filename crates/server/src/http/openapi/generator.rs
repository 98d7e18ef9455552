//! Makes the description of the HTTP API from the code that answers requests.
//!
//! Schemas come from the types that are serialized as JSON. Query parameters and kinds of problems come from
//! the tables that requests are checked against. Tests compare the texts and examples here with real answers
//! (`crates/server/tests/http/openapi.rs`).

mod backup;
mod batch;
mod buckets;
mod cluster;
mod end_mark;
mod node;
mod objects;
mod parts;
mod request_id;
mod requests;
mod stored;
mod users;

use serde::Serialize;
use serde_json::ser::{PrettyFormatter, Serializer};
use stator_client::{
    HistoryDocument, LocateDocument, ReplicaDocument, RescueResponse, StoredBucketsDocument,
    StoredLevelDocument, StoredPartReport, UserChanges, UserDocument, UsersDocument,
};
use utoipa::ToSchema;
use utoipa::openapi::path::Paths;
use utoipa::openapi::schema::{ObjectBuilder, Schema, SchemaType, Type};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{ComponentsBuilder, InfoBuilder, OpenApi, OpenApiBuilder, PathItem, RefOr};

/// The paths of a route, with their descriptions.
pub(in crate::http) type Described = Vec<(&'static str, PathItem)>;

pub(in crate::http) fn described() -> Described {
    [
        objects::objects(),
        batch::batch(),
        buckets::all_buckets(),
        buckets::buckets(),
        stored::buckets(),
        stored::level(),
        stored::changes(),
        objects::locate(),
        users::users(),
        users::user(),
        backup::settings(),
        backup::replica(),
        backup::rescue(),
        cluster::status(),
        cluster::change(),
        cluster::plan(),
        cluster::members(),
        cluster::commit(),
        cluster::discard(),
        cluster::recover(),
        cluster::top(),
        cluster::staleness(),
        node::node(),
        node::history(),
        stored::part(),
        objects::replica(),
        node::livez(),
        node::readyz(),
        node::metrics(),
        node::openapi(),
        node::console(),
    ]
    .concat()
}

/// The whole description.
fn document() -> String {
    let mut paths = Paths::new();
    paths.paths.extend(
        described()
            .into_iter()
            .map(|(path, item)| (path.to_owned(), request_id::on(end_mark::on(item)))),
    );
    let document: OpenApi = OpenApiBuilder::new()
        .info(
            InfoBuilder::new()
                .title("Stator")
                .version(env!("CARGO_PKG_VERSION"))
                .description(Some(ABOUT))
                .build(),
        )
        .paths(paths)
        .components(Some(components().build()))
        .security(Some(security()))
        .build();
    let mut text = Vec::new();
    let lines = PrettyFormatter::with_indent(b" ");
    document.serialize(&mut Serializer::with_formatter(&mut text, lines)).expect("names are text");
    text.push(b'\n');
    String::from_utf8(text).expect("JSON is text")
}

const ABOUT: &str = "A leaderless, always-writable, replicated key-value store. Every node answers \
                     every request. Errors are problem documents (RFC 9457); on a write their \
                     `outcome` says whether nothing was written (`refused`) or it may appear later \
                     (`indeterminate`). An unknown query parameter is an error, never ignored.";

const TOKEN: &str = "token";
const PASSWORD: &str = "password";

/// A token, a password, or nothing in a cluster without users.
fn security() -> [SecurityRequirement; 3] {
    let scheme = |name| SecurityRequirement::new(name, Vec::<String>::new());
    [scheme(TOKEN), scheme(PASSWORD), SecurityRequirement::default()]
}

/// The types of all requests and answers.
fn components() -> ComponentsBuilder {
    use crate::http::{backup, batch, bucket, changes, cluster, kv, node, problem, staleness, top};
    let mut parts = Parts::default();
    parts.add::<backup::Document>();
    parts.add::<batch::operation::Written<'static>>();
    parts.add::<batch::outcome::Line>();
    parts.add::<bucket::list::Document>();
    parts.add::<bucket::properties::Document>();
    parts.add_flattened::<changes::Line>(&[]);
    parts.add::<cluster::Committed>();
    parts.add::<cluster::Staged>();
    parts.add::<cluster::members::Document>();
    parts.add::<cluster::plan::Document>();
    parts.add::<kv::told::Siblings>();
    parts.add::<kv::members::ScoredMember>();
    parts.add::<kv::prefix_delete::Progress>();
    parts.add_flattened::<kv::listing::line::Line>(&["values"]);
    parts.add::<problem::Document>();
    parts.add::<top::Document>();
    parts.add::<RescueResponse>();
    parts.add::<UserChanges>();
    parts.add_complete::<HistoryDocument>();
    parts.add_complete::<LocateDocument>();
    parts.add_complete::<ReplicaDocument>();
    parts.add_complete::<StoredBucketsDocument>();
    parts.add_complete::<StoredLevelDocument>();
    parts.add_complete::<StoredPartReport>();
    parts.add_complete::<UserDocument>();
    parts.add_complete::<UsersDocument>();
    parts.add_complete::<cluster::status::Document>();
    parts.add_complete::<node::Document>();
    parts.add_complete::<staleness::Document<'static>>();
    let sign_in = |scheme| SecurityScheme::Http(Http::new(scheme));
    ComponentsBuilder::new()
        .schemas_from_iter(parts.0)
        .schemas_from_iter(requests::schemas())
        .security_scheme(TOKEN, sign_in(HttpAuthScheme::Bearer))
        .security_scheme(PASSWORD, sign_in(HttpAuthScheme::Basic))
}

/// Schemas by name.
#[derive(Default)]
struct Parts(Vec<(String, RefOr<Schema>)>);

impl Parts {
    /// Adds the schema of a type, and those that it refers to.
    fn add<T: ToSchema>(&mut self) {
        self.0.push((T::name().into_owned(), T::schema()));
        T::schemas(&mut self.0);
    }

    /// Adds a type with flattened fields, of which these may be absent.
    fn add_flattened<T: ToSchema>(&mut self, optional: &[&str]) {
        let place = self.0.len();
        self.add::<T>();
        let schema = &mut self.0[place].1;
        flatten(schema);
        if let RefOr::T(Schema::Object(whole)) = schema {
            whole.required.retain(|name| !optional.contains(&name.as_str()));
        }
    }

    /// Adds a document of the client's types. The client does without fields that older nodes lack, but
    /// this node always sends them.
    fn add_complete<T: ToSchema>(&mut self) {
        let known = self.0.len();
        self.add::<T>();
        self.0[known..].iter_mut().for_each(|(_, schema)| complete(schema));
    }
}

/// Merges the parts of a schema, or of each of its alternatives, into one object.
fn flatten(schema: &mut RefOr<Schema>) {
    match schema {
        RefOr::T(Schema::OneOf(alternatives)) => alternatives.items.iter_mut().for_each(flatten),
        RefOr::T(Schema::AllOf(parts)) => {
            let mut whole = ObjectBuilder::new().description(parts.description.take()).build();
            for mut part in parts.items.drain(..) {
                // A flattened field with a description has parts of its own.
                flatten(&mut part);
                if let RefOr::T(Schema::Object(part)) = part {
                    whole.properties.extend(part.properties);
                    whole.required.extend(part.required);
                }
            }
            *schema = RefOr::T(Schema::Object(whole));
        }
        _ => {}
    }
}

/// Makes a document's schema one object that requires all fields except those that may be null.
fn complete(schema: &mut RefOr<Schema>) {
    flatten(schema);
    let RefOr::T(Schema::Object(whole)) = schema else { return };
    whole.required.clear();
    for (name, field) in &mut whole.properties {
        let (default, kind) = match field {
            RefOr::T(Schema::Object(field)) => (&mut field.default, &field.schema_type),
            RefOr::T(Schema::Array(field)) => (&mut field.default, &field.schema_type),
            // Null, or another document.
            RefOr::T(_) => continue,
            RefOr::Ref(_) => (&mut None, &SchemaType::AnyValue),
        };
        *default = None;
        if !matches!(kind, SchemaType::Array(kinds) if kinds.contains(&Type::Null)) {
            whole.required.push(name.clone());
        }
    }
}

#[test]
fn the_file_has_what_the_code_says() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/src/http/openapi/openapi.json");
    let made = document();
    if std::env::var_os("UPDATE_OPENAPI").is_some() {
        std::fs::write(file, &made).expect("the file can be written");
    }
    let kept = std::fs::read_to_string(file).expect("the file can be read").replace("\r\n", "\n");
    assert!(
        kept == made,
        "the API has changed, and {file} has not: run this test again with UPDATE_OPENAPI=1, and look at the \
         difference"
    );
}
