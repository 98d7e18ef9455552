//! `stator demo`: a cluster of processes on this machine, and a tour of its features.
//!
//! Each step verifies the behaviour that it demonstrates. The nodes never outlive the demo, however it exits.

mod cart;
mod dialler;
mod failures;
mod growth;
mod link;
mod narrator;
mod ports;
mod processes;
mod regions;
mod ring;
mod steps;
mod wait;
mod writer;

use std::path::{Path, PathBuf};

use stator_client::Client;
use tempfile::TempDir;

use crate::cli::DemoArgs;
use crate::demo::link::Link;
use crate::demo::narrator::Narrator;
use crate::demo::ports::NodePorts;
use crate::demo::processes::Cluster;
use crate::failure::{CommandResult, Exit, Failure};
use crate::signals::StopSignals;

/// The maximum number of initial nodes. Keeps all ports below 65536 for every valid `--base-port`, including
/// those of the node that joins later.
const MAX_NODES: u16 = 50;

/// The nodes' data directory.
enum DataDir {
    Persistent(PathBuf),
    Temporary(TempDir),
}

impl DataDir {
    fn create(args: &DemoArgs) -> Result<Self, Failure> {
        let create_error =
            |error: std::io::Error| Failure::new(format!("can't create a data directory: {error}"));
        let Some(path) = &args.data else {
            let temp_dir = tempfile::Builder::new().prefix("stator-demo-").tempdir();
            return Ok(Self::Temporary(temp_dir.map_err(create_error)?));
        };
        std::fs::create_dir_all(path).map_err(create_error)?;
        Ok(Self::Persistent(path.clone()))
    }

    fn path(&self) -> &Path {
        match self {
            Self::Persistent(path) => path,
            Self::Temporary(dir) => dir.path(),
        }
    }

    /// Returns the initial number of nodes: `requested`, or the number that an earlier demo left in this
    /// directory, whichever is greater.
    fn node_count(&self, requested: u16) -> Result<u16, Failure> {
        let exists = |number: &u16| self.path().join(format!("n{number}")).exists();
        let nodes = (requested + 1..=u16::MAX).take_while(exists).last().unwrap_or(requested);
        if nodes > MAX_NODES {
            let dir = self.path().display();
            return Err(Failure::new(format!(
                "{dir} already has {nodes} nodes: each demo adds one"
            ))
            .with_advice("choose another directory with --data"));
        }
        Ok(nodes)
    }
}

/// Starts the cluster and runs the tour. The cluster then keeps running, unless `--exit` is set.
pub(crate) async fn run(args: DemoArgs) -> CommandResult {
    let mut signals = StopSignals::listen()?;
    let data = DataDir::create(&args)?;
    let node = |number| NodePorts::new(args.base_port, number);
    let ports: Vec<NodePorts> = if args.regions {
        (1..)
            .zip(regions::REGIONS)
            .map(|(number, region)| NodePorts { region: Some(region), ..node(number) })
            .collect()
    } else {
        (1..=data.node_count(args.nodes)? + 1).map(node).collect()
    };
    ports::check_free(&ports)?;
    let link = if args.regions { Some(Link::start(data.path(), &ports).await?) } else { None };
    // Without regions, the last node joins later.
    let founders = &ports[..ports.len() - usize::from(!args.regions)];
    let mut cluster = Cluster::start(data.path(), founders)?;
    let result = tokio::select! {
        result = run_tour(&args, &ports, link.as_ref(), &mut cluster) => result,
        signal = signals.next() => if args.exit {
            Err(Failure::new(format!("{signal} received before the end of the tour")))
        } else {
            Ok(Exit::Success)
        },
    };
    cluster.stop().await;
    result
}

async fn run_tour(
    args: &DemoArgs,
    ports: &[NodePorts],
    link: Option<&Link>,
    cluster: &mut Cluster,
) -> CommandResult {
    let mut clients: Vec<Client> = ports.iter().map(|node| Client::new(node.endpoint())).collect();
    let narrator = Narrator { json: args.json };
    let console = format!("{}/console", ports[0].endpoint());
    narrator.print(&format!("Watch the tour in the console: {console}"))?;
    let passed = if let Some(link) = link {
        regions::run_all(&narrator, cluster, &clients, link).await?
    } else {
        clients.pop();
        steps::run_all(&narrator, cluster, clients, &ports[ports.len() - 1]).await?
    };
    if args.exit {
        return Ok(if passed { Exit::Success } else { Exit::Failed });
    }
    narrator.print("")?;
    narrator.print(
        "The cluster runs until Ctrl-C, even if you kill nodes. Any node answers any request:",
    )?;
    for node in ports {
        narrator.print(&format!(
            "  {}  {}  log {}",
            node.name,
            node.endpoint(),
            cluster.log_path(node)
        ))?;
    }
    narrator.print(&format!("Every node serves the console: {console}"))?;
    let endpoint = ports[0].endpoint();
    narrator.print("Commands to try in another terminal:")?;
    for command in [
        "stator cluster status",
        "stator verify",
        "stator put carts bob '[\"tea\"]'",
        "stator get carts bob",
        "stator locate carts bob",
        "stator bench --duration 5s",
    ] {
        narrator.print(&format!("  STATOR_ENDPOINT={endpoint} {command}"))?;
    }
    narrator.print(&format!(
        "  export STATOR_CLIENT_KEY=$(STATOR_SECRET_FILE={} stator secret --client)  # native clients",
        cluster.secret().display()
    ))?;
    narrator.print(&format!("  redis-cli -p {} set greeting hello", ports[0].resp.port()))?;
    cluster.watch(&narrator).await
}
