//! Many hollow nodes in one process.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use corten_api::api::core::v1::Service;
use corten_base::{Clock, Random};
use corten_client::{Client, Informers};
use futures::StreamExt;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::machine::{Machine, Options};

/// Number of nodes that register concurrently.
const START_CONCURRENCY: usize = 32;
/// Number of nodes per client.
const NODES_PER_CLIENT: u32 = 16;
/// Address of the first node, in the IPv4 range reserved for network benchmarks (RFC 2544).
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);
/// Label of hollow nodes.
pub const LABEL: &str = corten_api::well_known::HOLLOW_NODE_LABEL;

/// Configuration of a fleet.
pub struct FleetConfig {
    /// Number of nodes.
    pub nodes: u32,
    /// Node name prefix, followed by the node's number, starting at 1.
    pub prefix: String,
    /// CPUs per node.
    pub cpus: i64,
    /// Memory per node, in bytes.
    pub memory: i64,
    /// Maximum number of pods per node.
    pub pods: u32,
    /// Parent of the per-node directories.
    pub dir: PathBuf,
}

/// A set of hollow nodes. Dropping it stops their agents.
pub struct Fleet {
    _machines: Vec<Machine>,
    _services: DropGuard,
}

impl Fleet {
    /// Starts the nodes and waits until all are Ready. `connect` is called several times; each client has its own
    /// connections.
    pub async fn start(
        config: FleetConfig,
        mut connect: impl FnMut() -> anyhow::Result<Client>,
    ) -> anyhow::Result<Self> {
        let cancel = CancellationToken::new();
        let mut client = connect()?;
        // All nodes share one Service informer.
        let services = Informers::new(client.clone(), cancel.clone()).get::<Service>();
        let (clock, random) = (Clock::system(), Random::system());
        let mut machines = Vec::new();
        for number in 1..=config.nodes {
            if number % NODES_PER_CLIENT == 0 {
                client = connect()?;
            }
            let name = format!("{}{number}", config.prefix);
            let dir = config.dir.join(&name);
            machines.push(Machine::new(Options {
                address: Ipv4Addr::from(u32::from(FIRST_ADDRESS) + number - 1),
                cpus: config.cpus,
                memory: config.memory,
                pods: config.pods,
                labels: [(LABEL.to_owned(), "true".to_owned())].into(),
                services: Some(services.clone()),
                ..Options::new(&name, client.clone(), clock.clone(), random.clone(), dir)
            }));
        }
        let mut starting =
            futures::stream::iter(machines.iter().map(Machine::start_agent)).buffer_unordered(START_CONCURRENCY);
        while starting.next().await.is_some() {}
        drop(starting);
        Ok(Self { _machines: machines, _services: cancel.drop_guard() })
    }
}
