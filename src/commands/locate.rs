//! `stator locate`.

use stator_client::{LocatedNode, ObjectName};

use crate::cli::LocateArgs;
use crate::failure::{CommandResult, Exit};
use crate::output;

pub(super) async fn run(args: LocateArgs) -> CommandResult {
    let (bucket, key) = args.object.name()?;
    let name = ObjectName { bucket: &bucket, key: &key };
    let location = args.connection.client().await?.locate(name).await?;
    if args.connection.json {
        output::json(&location)?;
        return Ok(Exit::Success);
    }
    output::line(&format!("token      {}", location.token))?;
    output::line(&format!("partition  {}", location.partition))?;
    output::line(&format!("ring       version {}", location.ring_version))?;
    output::line(&format!("primaries  {}", format_nodes(&location.primaries)))?;
    output::line(&format!("fallbacks  {}", format_nodes(&location.fallbacks)))?;
    Ok(Exit::Success)
}

fn format_nodes(nodes: &[LocatedNode]) -> String {
    if nodes.is_empty() {
        return "none".to_owned();
    }
    let nodes: Vec<String> =
        nodes.iter().map(|node| format!("{} ({})", node.name, node.state)).collect();
    nodes.join(", ")
}
