//! Benchmarks against the real binary. `cargo xtask bench first-light` builds the prerequisites.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use corten_e2e::bench::{self, DashboardArgs, ExtensionsArgs, LifecycleArgs, Protocol, StoreArgs};

/// Benchmarks of Corten.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    benchmark: Benchmark,
}

#[derive(Subcommand)]
enum Benchmark {
    /// Cluster startup, pod startup, and idle memory and CPU
    FirstLight {
        /// Number of runs; medians are printed
        #[arg(long, default_value_t = 5)]
        runs: usize,
    },
    /// Concurrent writes, reads, lists and watches, and memory per object
    Api {
        /// Number of runs; medians are printed
        #[arg(long, default_value_t = 5)]
        runs: usize,
        /// Number of pods for the memory measurement; 0 skips it
        #[arg(long, default_value_t = 100_000)]
        pods: usize,
        /// HTTP version of the clients
        #[arg(long, value_enum, default_value_t = Protocol::Http2)]
        protocol: Protocol,
    },
    /// Scheduling throughput and latency, with nodes that are API objects only
    Scheduler {
        /// Number of runs; medians are printed
        #[arg(long, default_value_t = 5)]
        runs: usize,
        /// Number of nodes
        #[arg(long, default_value_t = 5000)]
        nodes: usize,
        /// Number of pods
        #[arg(long, default_value_t = 30_000)]
        pods: usize,
    },
    /// Rollout of a large Deployment, and garbage collection of many dependents
    Workloads {
        /// Number of runs; medians are printed
        #[arg(long, default_value_t = 5)]
        runs: usize,
        /// Replicas of the Deployment
        #[arg(long, default_value_t = 1000)]
        replicas: usize,
        /// Number of dependents of the deleted owner
        #[arg(long, default_value_t = 10_000)]
        dependants: usize,
    },
    /// Container lifecycle time of Corten's runtime, runc and crun
    Runtime {
        /// Number of runs; medians are printed
        #[arg(long, default_value_t = 5)]
        runs: usize,
    },
    /// Pod deletion, burst startup, per-pod overhead, exec and logs
    Node {
        /// Number of runs; medians are printed
        #[arg(long, default_value_t = 3)]
        runs: usize,
        /// Number of pods for the memory measurement
        #[arg(long, default_value_t = 200)]
        pods: usize,
    },
    /// Joining, a worker's memory, overlay throughput, and the cost of many Services and NetworkPolicies
    Network {
        /// Number of runs; medians are printed
        #[arg(long, default_value_t = 3)]
        runs: usize,
        /// How pod traffic travels between the nodes
        #[arg(long, default_value = "vxlan", value_parser = ["vxlan", "host-gw"])]
        overlay: String,
    },
    /// docker run, build, compose up and pull, on Corten and dockerd
    Docker {
        /// Number of runs; medians are printed
        #[arg(long, default_value_t = 3)]
        runs: usize,
    },
    /// The ingress proxy beside nginx and Traefik: throughput, latency, route changes and rollouts
    Ingress {
        /// Number of runs; medians are printed
        #[arg(long, default_value_t = 5)]
        runs: usize,
        /// Another build, whose empty cluster is measured too
        #[arg(long)]
        baseline: Option<std::path::PathBuf>,
    },
    /// Three members beside etcd: puts, failover and idle CPU; one server beside another build
    Store(StoreArgs),
    /// Custom resources, CRDs and unused admission, beside kube-apiserver
    Extensions(ExtensionsArgs),
    /// The dashboard in a browser, `why`, log search, and the idle cost of monitoring
    Dashboard(DashboardArgs),
    /// Subprocess that `runtime` uses to time runc and crun
    #[command(hide = true)]
    Lives(LifecycleArgs),
}

fn main() -> ExitCode {
    let table = match Arguments::parse().benchmark {
        Benchmark::FirstLight { runs } => bench::first_light(runs),
        Benchmark::Scheduler { runs, nodes, pods } => bench::scheduler(runs, nodes, pods),
        Benchmark::Workloads { runs, replicas, dependants } => bench::workloads(runs, replicas, dependants),
        Benchmark::Api { runs, pods, protocol } => bench::api(runs, pods, protocol),
        Benchmark::Runtime { runs } => bench::runtime(runs),
        Benchmark::Node { runs, pods } => bench::node(runs, pods),
        Benchmark::Network { runs, overlay } => bench::network(runs, &overlay),
        Benchmark::Docker { runs } => bench::docker(runs),
        Benchmark::Ingress { runs, baseline } => bench::ingress(runs, baseline.as_deref()),
        Benchmark::Store(args) => bench::store(&args),
        Benchmark::Extensions(args) => bench::extensions(&args),
        Benchmark::Dashboard(args) => bench::dashboard(&args),
        Benchmark::Lives(lives) => bench::lifecycles(&lives).map(|()| String::new()),
    };
    match table {
        Ok(table) => {
            print!("{table}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
