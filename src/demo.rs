//! `stator demo`: a cluster of processes on this machine, and a tour of its features.
//!
//! Each step checks what it shows. The nodes never outlive the demo, however it ends.

mod cart;
mod failures;
mod growth;
mod narrator;
mod ports;
mod processes;
mod ring;
mod steps;
mod waiting;
mod writer;

use std::path::{Path, PathBuf};

use stator_client::Client;
use tempfile::TempDir;

use crate::cli::DemoArgs;
use crate::demo::narrator::Narrator;
use crate::demo::ports::NodePorts;
use crate::demo::processes::Cluster;
use crate::failure::{CommandResult, Exit, Failure};
use crate::signals::StopSignals;

/// The most nodes. With one more that joins, all ports stay below 65536 for every valid `--base-port`.
const MOST_NODES: u16 = 50;

/// The nodes' data directory: one that is kept, or a temporary one.
enum DataDir {
    Kept(PathBuf),
    Temporary(TempDir),
}

impl DataDir {
    fn of(args: &DemoArgs) -> Result<Self, Failure> {
        let unusable =
            |error: std::io::Error| Failure::new(format!("can't create a data directory: {error}"));
        let Some(path) = &args.data else {
            let made = tempfile::Builder::new().prefix("stator-demo-").tempdir();
            return Ok(Self::Temporary(made.map_err(unusable)?));
        };
        std::fs::create_dir_all(path).map_err(unusable)?;
        Ok(Self::Kept(path.clone()))
    }

    fn path(&self) -> &Path {
        match self {
            Self::Kept(path) => path,
            Self::Temporary(dir) => dir.path(),
        }
    }

    /// The number of nodes at the start: as many as requested, or all that an earlier demo left here.
    fn nodes(&self, asked: u16) -> Result<u16, Failure> {
        let is_left = |number: &u16| self.path().join(format!("n{number}")).exists();
        let nodes = (asked + 1..=u16::MAX).take_while(is_left).last().unwrap_or(asked);
        if nodes > MOST_NODES {
            let dir = self.path().display();
            return Err(Failure::new(format!(
                "{dir} already has {nodes} nodes: each demo adds one"
            ))
            .with_advice("choose another directory with --data"));
        }
        Ok(nodes)
    }
}

/// Starts the cluster, runs the tour, and keeps the cluster running unless told otherwise.
pub(crate) async fn run(args: DemoArgs) -> CommandResult {
    let mut signals = StopSignals::listen()?;
    let data = DataDir::of(&args)?;
    let founders = data.nodes(args.nodes)?;
    // The last node joins later.
    let ports: Vec<NodePorts> =
        (1..=founders + 1).map(|number| NodePorts::of(args.base_port, number)).collect();
    ports::check_free(&ports)?;
    let mut cluster = Cluster::start(data.path(), &ports[..usize::from(founders)])?;
    let ended = tokio::select! {
        ended = show(&args, &ports, &mut cluster) => ended,
        signal = signals.next() => if args.exit {
            Err(Failure::new(format!("{signal} received before the end of the tour")))
        } else {
            Ok(Exit::Success)
        },
    };
    cluster.stop().await;
    ended
}

async fn show(args: &DemoArgs, ports: &[NodePorts], cluster: &mut Cluster) -> CommandResult {
    let (newcomer, founders) = ports.split_last().expect("a demo has nodes");
    let clients: Vec<Client> = founders.iter().map(|node| Client::new(node.endpoint())).collect();
    let narrator = Narrator { json: args.json };
    let console = format!("{}/console", ports[0].endpoint());
    narrator.say(&format!("Watch the tour in the console: {console}"))?;
    let held = steps::all(&narrator, cluster, clients, newcomer).await?;
    if args.exit {
        return Ok(if held { Exit::Success } else { Exit::Failed });
    }
    narrator.say("")?;
    narrator.say(
        "The cluster runs until Ctrl-C, even if you kill nodes. Any node answers any request:",
    )?;
    for node in ports {
        narrator.say(&format!(
            "  {}  {}  log {}",
            node.name,
            node.endpoint(),
            cluster.log(node)
        ))?;
    }
    narrator.say(&format!("Every node serves the console: {console}"))?;
    let endpoint = ports[0].endpoint();
    narrator.say("Commands to try in another terminal:")?;
    for command in [
        "stator cluster status",
        "stator verify",
        "stator put carts bob '[\"tea\"]'",
        "stator get carts bob",
        "stator locate carts bob",
        "stator bench --duration 5s",
    ] {
        narrator.say(&format!("  STATOR_ENDPOINT={endpoint} {command}"))?;
    }
    narrator.say(&format!(
        "  export STATOR_CLIENT_KEY=$(STATOR_SECRET_FILE={} stator secret --client)  # native clients",
        cluster.secret().display()
    ))?;
    narrator.say(&format!("  redis-cli -p {} set greeting hello", ports[0].resp.port()))?;
    cluster.watch(&narrator).await
}
