//! Benchmarks against the real binary, which produce the figures in benches/README.md. `cargo xtask bench NAME` builds
//! the prerequisites.
//!
//! This package has no library and no integration test. So the tests' build lints all of it, but generates only the code
//! that its unit tests call.

mod api;
mod backup;
mod clients;
mod comparison;
mod compose;
mod control_plane;
mod dashboard;
mod deploy;
mod docker;
mod extensions;
mod failover;
mod figures;
mod first_light;
mod footprint;
mod growth;
mod ingress;
mod load;
mod machine;
mod network;
mod node;
mod objects;
mod oci;
mod replicated;
mod runtime;
mod scale;
mod scheduler;
mod soak;
mod store;
mod traffic;
mod training;
mod tunnel;
mod upgrade;
mod volumes;
mod watch;
mod workloads;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};

use crate::api::ApiArgs;
use crate::backup::BackupPart;
use crate::dashboard::DashboardArgs;
use crate::extensions::ExtensionsArgs;
use crate::footprint::Footprint;
use crate::growth::GrowthArgs;
use crate::oci::LifecycleArgs;
use crate::scale::ScaleArgs;
use crate::scheduler::SchedulerArgs;
use crate::store::StoreArgs;
use crate::training::TrainingArgs;
use crate::workloads::WorkloadsArgs;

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
    /// Creates, gets, lists, applies and watches, beside upstream
    Api(ApiArgs),
    /// Backups and restores beside restic, and the pause of a database
    Backup {
        /// The measurements to run
        #[arg(value_enum, default_values_t = <BackupPart as clap::ValueEnum>::value_variants().to_vec())]
        parts: Vec<BackupPart>,
    },
    /// PostgreSQL on a local-volume beside a directory, snapshots, and the memory of idle volumes
    Volumes {
        /// Number of runs; medians are printed
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..=20))]
        runs: u8,
        /// Measure replicated volumes instead, beside DRBD that is set up by hand, on emulated machines
        #[arg(long)]
        replicated: bool,
    },
    /// Scheduling throughput and latency, beside upstream
    Scheduler(SchedulerArgs),
    /// A large Deployment and garbage collection, beside upstream
    Workloads(WorkloadsArgs),
    /// CPU time per object of each common kind, at two cluster sizes
    Growth(GrowthArgs),
    /// Thousands of hollow nodes with their pods
    Scale(ScaleArgs),
    /// Memory when idle, under large requests, and after load
    Footprint {
        /// Number of runs; medians are printed
        #[arg(long, default_value_t = 1)]
        runs: usize,
        /// The measurements to run
        #[arg(value_enum, default_values_t = <Footprint as clap::ValueEnum>::value_variants().to_vec())]
        parts: Vec<Footprint>,
    },
    /// Churn under a memory limit; fails if memory, descriptors or disk use grow
    Soak {
        /// Duration; the first third must cover the warm-up of about five minutes
        #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=100_000))]
        minutes: u64,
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
        #[arg(long, default_value = "vxlan", value_parser = ["vxlan", "host-gw", "wireguard"])]
        overlay: String,
        /// Skip the Services and the NetworkPolicies
        #[arg(long)]
        throughput_only: bool,
    },
    /// `corten deploy` over a slow link, beside Docker's build, push, pull and up
    Deploy {
        /// Number of runs; medians are printed
        #[arg(long, default_value_t = 5)]
        runs: usize,
    },
    /// docker run, build, compose up and pull, on Corten and dockerd
    Docker {
        /// Number of runs; medians are printed
        #[arg(long, default_value_t = 3)]
        runs: usize,
        /// Measure only `corten compose`
        #[arg(long)]
        only_compose: bool,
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
    /// Availability at an outside client during power-offs, restarts and drains
    Failover {
        /// Duration of the last part, with busy CPUs and packet loss
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(..=60))]
        stress_minutes: u64,
    },
    /// `corten upgrade` and its rollback on five machines
    Upgrade {
        /// Number of runs; medians are printed
        #[arg(long, default_value_t = 3)]
        runs: usize,
    },
    /// Three members beside etcd: puts, failover and idle CPU; one server beside another build
    Store(StoreArgs),
    /// Custom resources, CRDs and unused admission, beside kube-apiserver
    Extensions(ExtensionsArgs),
    /// The dashboard in a browser, `why`, log search, and the idle cost of monitoring
    Dashboard(DashboardArgs),
    /// The workload with which `cargo xtask dist` optimizes the server; it measures nothing
    Training(TrainingArgs),
    /// Subprocess that `runtime` uses to time runc and crun
    #[command(hide = true)]
    Lives(LifecycleArgs),
}

fn main() -> ExitCode {
    let table = match Arguments::parse().benchmark {
        Benchmark::FirstLight { runs } => first_light::first_light(runs),
        Benchmark::Deploy { runs } => deploy::deploy(runs),
        Benchmark::Training(args) => training::train(&args).map(|()| String::new()),
        Benchmark::Api(args) => api::api(&args),
        Benchmark::Backup { parts } => backup::backup(&parts),
        Benchmark::Volumes { runs, replicated: false } => volumes::volumes(runs.into()),
        Benchmark::Volumes { runs, replicated: true } => replicated::replicated(runs.into()),
        Benchmark::Scheduler(args) => scheduler::scheduler(&args),
        Benchmark::Workloads(args) => workloads::workloads(&args),
        Benchmark::Growth(args) => growth::growth(&args),
        Benchmark::Scale(args) => scale::scale(&args),
        Benchmark::Footprint { runs, parts } => footprint::footprint(runs, &parts),
        Benchmark::Soak { minutes } => soak::soak(minutes),
        Benchmark::Runtime { runs } => runtime::runtime(runs),
        Benchmark::Node { runs, pods } => node::node(runs, pods),
        Benchmark::Network { runs, overlay, throughput_only } => network::network(runs, &overlay, throughput_only),
        Benchmark::Docker { runs, only_compose } => docker::docker(runs, only_compose),
        Benchmark::Ingress { runs, baseline } => ingress::ingress(runs, baseline.as_deref()),
        Benchmark::Failover { stress_minutes } => failover::failover(Duration::from_mins(stress_minutes)),
        Benchmark::Upgrade { runs } => upgrade::upgrade(runs),
        Benchmark::Store(args) => store::store(&args),
        Benchmark::Extensions(args) => extensions::extensions(&args),
        Benchmark::Dashboard(args) => dashboard::dashboard(&args),
        Benchmark::Lives(lives) => oci::lifecycles(&lives).map(|()| String::new()),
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
