//! `stator locate`.

use stator_client::{LocatedNode, ObjectName};

use crate::cli::LocateArgs;
use crate::failure::{CommandResult, Exit};
use crate::output;

pub(super) async fn run(args: LocateArgs) -> CommandResult {
    let (bucket, key) = args.object.name()?;
    let name = ObjectName { bucket: &bucket, key: &key };
    let found = args.connection.client().await?.locate(name).await?;
    if args.connection.json {
        output::json(&found)?;
        return Ok(Exit::Success);
    }
    output::line(&format!("token      {}", found.token))?;
    output::line(&format!("partition  {}", found.partition))?;
    output::line(&format!("ring       version {}", found.ring_version))?;
    output::line(&format!("primaries  {}", list(&found.primaries)))?;
    output::line(&format!("fallbacks  {}", list(&found.fallbacks)))?;
    Ok(Exit::Success)
}

fn list(nodes: &[LocatedNode]) -> String {
    if nodes.is_empty() {
        return "none".to_owned();
    }
    let nodes: Vec<String> =
        nodes.iter().map(|node| format!("{} ({})", node.name, node.state)).collect();
    nodes.join(", ")
}
