//! Generates the OpenAPI document from the handlers' types.
//!
//! Schemas are derived from the types that are serialised as JSON. Query parameters and problem kinds come
//! from the tables used to validate requests. Tests check the descriptions and examples against real
//! responses (`crates/server/tests/http/openapi.rs`).

mod backup;
mod batch;
mod buckets;
mod cluster;
mod deadline;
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
    AcknowledgedLoss, HistoryDocument, ReplicaDocument, RescueResponse, StoredBucketsDocument,
    StoredLevelDocument, StoredPartReport, UserChanges, UserDocument, UsersDocument,
};
use utoipa::ToSchema;
use utoipa::openapi::path::Paths;
use utoipa::openapi::schema::{ObjectBuilder, Schema, SchemaType, Type};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{ComponentsBuilder, InfoBuilder, OpenApi, OpenApiBuilder, PathItem, RefOr};

/// The paths of a route, with their descriptions.
type PathItems = Vec<(&'static str, PathItem)>;

fn path_items() -> PathItems {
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
        cluster::cancel(),
        cluster::discard(),
        cluster::recover(),
        cluster::top(),
        cluster::staleness(),
        node::node(),
        node::acknowledge_loss(),
        node::pause_collection(),
        node::leftovers(),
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

/// Generates the complete document as JSON.
fn document() -> String {
    let mut paths = Paths::new();
    paths.paths.extend(path_items().into_iter().map(|(path, item)| {
        (path.to_owned(), request_id::add_to(end_mark::add_to(deadline::add_to(path, item))))
    }));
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
    let formatter = PrettyFormatter::with_indent(b" ");
    document
        .serialize(&mut Serializer::with_formatter(&mut text, formatter))
        .expect("names are text");
    text.push(b'\n');
    String::from_utf8(text).expect("JSON is text")
}

const ABOUT: &str = "A leaderless, always-writable, replicated key-value store. Every node answers \
                     every request. Errors are problem documents (RFC 9457); on a write their \
                     `outcome` says whether nothing was written (`refused`) or it may appear later \
                     (`indeterminate`). An unknown query parameter is an error, never ignored.";

const TOKEN: &str = "token";
const PASSWORD: &str = "password";

/// The accepted authentication methods: a token, a password, or none if the cluster has no users.
fn security() -> [SecurityRequirement; 3] {
    let scheme = |name| SecurityRequirement::new(name, Vec::<String>::new());
    [scheme(TOKEN), scheme(PASSWORD), SecurityRequirement::default()]
}

/// The schemas of all requests and responses.
fn components() -> ComponentsBuilder {
    use crate::http::{backup, batch, bucket, changes, cluster, kv, node, problem, staleness, top};
    let mut schemas = Schemas::default();
    schemas.add::<backup::Document>();
    schemas.add::<batch::operation::Written<'static>>();
    schemas.add::<batch::outcome::Line>();
    schemas.add::<bucket::list::Document>();
    schemas.add::<stator_status::bucket::Document>();
    schemas.add_flattened::<changes::Line>(&[]);
    schemas.add::<stator_client::CancellationDocument>();
    schemas.add::<cluster::Committed>();
    schemas.add::<cluster::Staged>();
    schemas.add::<cluster::members::Document>();
    schemas.add::<cluster::plan::Document>();
    schemas.add::<kv::documents::Siblings>();
    schemas.add::<kv::scores::ScoredMember>();
    schemas.add::<kv::prefix_delete::Progress>();
    schemas.add_flattened::<kv::listing::line::Line>(&["values"]);
    schemas.add::<problem::Document>();
    schemas.add::<top::Document>();
    schemas.add::<RescueResponse>();
    schemas.add::<AcknowledgedLoss>();
    schemas.add::<UserChanges>();
    schemas.add_required::<HistoryDocument>();
    schemas.add_required::<crate::http::locate::Document>();
    schemas.add_required::<ReplicaDocument>();
    schemas.add_required::<StoredBucketsDocument>();
    schemas.add_required::<StoredLevelDocument>();
    schemas.add_required::<StoredPartReport>();
    schemas.add_required::<UserDocument>();
    schemas.add_required::<UsersDocument>();
    schemas.add_required::<cluster::status::Document>();
    schemas.add_required::<node::Document>();
    schemas.add_required::<staleness::Document<'static>>();
    let sign_in = |scheme| SecurityScheme::Http(Http::new(scheme));
    ComponentsBuilder::new()
        .schemas_from_iter(schemas.0)
        .schemas_from_iter(requests::schemas())
        .security_scheme(TOKEN, sign_in(HttpAuthScheme::Bearer))
        .security_scheme(PASSWORD, sign_in(HttpAuthScheme::Basic))
}

/// Schemas by name.
#[derive(Default)]
struct Schemas(Vec<(String, RefOr<Schema>)>);

impl Schemas {
    /// Adds the schema of a type, and those that it refers to.
    fn add<T: ToSchema>(&mut self) {
        self.0.push((T::name().into_owned(), T::schema()));
        T::schemas(&mut self.0);
    }

    /// Adds a type with flattened fields, and marks the fields in `optional` as not required.
    fn add_flattened<T: ToSchema>(&mut self, optional: &[&str]) {
        let index = self.0.len();
        self.add::<T>();
        let schema = &mut self.0[index].1;
        flatten(schema);
        if let RefOr::T(Schema::Object(object)) = schema {
            object.required.retain(|name| !optional.contains(&name.as_str()));
        }
    }

    /// Adds a type from the client crate with its fields marked as required. The client tolerates fields
    /// missing from older nodes, but this node always sends them.
    fn add_required<T: ToSchema>(&mut self) {
        let start = self.0.len();
        self.add::<T>();
        self.0[start..].iter_mut().for_each(|(_, schema)| require_fields(schema));
    }
}

/// Merges an `allOf` schema into a single object. For `oneOf`, flattens each alternative.
fn flatten(schema: &mut RefOr<Schema>) {
    match schema {
        RefOr::T(Schema::OneOf(alternatives)) => alternatives.items.iter_mut().for_each(flatten),
        RefOr::T(Schema::AllOf(parts)) => {
            let mut object = ObjectBuilder::new().description(parts.description.take()).build();
            for mut part in parts.items.drain(..) {
                // A flattened field with a description is itself an `allOf`.
                flatten(&mut part);
                if let RefOr::T(Schema::Object(part)) = part {
                    object.properties.extend(part.properties);
                    object.required.extend(part.required);
                }
            }
            *schema = RefOr::T(Schema::Object(object));
        }
        _ => {}
    }
}

/// Flattens a schema and marks all non-nullable fields as required.
fn require_fields(schema: &mut RefOr<Schema>) {
    flatten(schema);
    let RefOr::T(Schema::Object(object)) = schema else { return };
    object.required.clear();
    for (name, field) in &mut object.properties {
        let (default, kind) = match field {
            RefOr::T(Schema::Object(field)) => (&mut field.default, &field.schema_type),
            RefOr::T(Schema::Array(field)) => (&mut field.default, &field.schema_type),
            // A nullable reference to another schema.
            RefOr::T(_) => continue,
            RefOr::Ref(_) => (&mut None, &SchemaType::AnyValue),
        };
        *default = None;
        if !matches!(kind, SchemaType::Array(kinds) if kinds.contains(&Type::Null)) {
            object.required.push(name.clone());
        }
    }
}

#[test]
fn openapi_json_is_up_to_date() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/src/http/openapi/openapi.json");
    let generated = document();
    if std::env::var_os("UPDATE_OPENAPI").is_some() {
        std::fs::write(file, &generated).expect("the file can be written");
    }
    let checked_in =
        std::fs::read_to_string(file).expect("the file can be read").replace("\r\n", "\n");
    assert!(
        checked_in == generated,
        "the API has changed, and {file} has not: run this test again with UPDATE_OPENAPI=1, and look at the \
         difference"
    );
}
