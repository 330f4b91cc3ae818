//! Benchmarks against the real binary. `cargo xtask bench first-light` builds the prerequisites.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use corten_e2e::bench::{
    self, ApiArgs, BackupPart, DashboardArgs, ExtensionsArgs, Footprint, GrowthArgs, LifecycleArgs, ScaleArgs,
    SchedulerArgs, StoreArgs, TrainingArgs, WorkloadsArgs,
};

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
        Benchmark::FirstLight { runs } => bench::first_light(runs),
        Benchmark::Deploy { runs } => bench::deploy(runs),
        Benchmark::Training(args) => bench::train(&args).map(|()| String::new()),
        Benchmark::Api(args) => bench::api(&args),
        Benchmark::Backup { parts } => bench::backup(&parts),
        Benchmark::Volumes { runs, replicated: false } => bench::volumes(runs.into()),
        Benchmark::Volumes { runs, replicated: true } => bench::replicated(runs.into()),
        Benchmark::Scheduler(args) => bench::scheduler(&args),
        Benchmark::Workloads(args) => bench::workloads(&args),
        Benchmark::Growth(args) => bench::growth(&args),
        Benchmark::Scale(args) => bench::scale(&args),
        Benchmark::Footprint { runs, parts } => bench::footprint(runs, &parts),
        Benchmark::Soak { minutes } => bench::soak(minutes),
        Benchmark::Runtime { runs } => bench::runtime(runs),
        Benchmark::Node { runs, pods } => bench::node(runs, pods),
        Benchmark::Network { runs, overlay, throughput_only } => bench::network(runs, &overlay, throughput_only),
        Benchmark::Docker { runs, only_compose } => bench::docker(runs, only_compose),
        Benchmark::Ingress { runs, baseline } => bench::ingress(runs, baseline.as_deref()),
        Benchmark::Failover { stress_minutes } => bench::failover(Duration::from_mins(stress_minutes)),
        Benchmark::Upgrade { runs } => bench::upgrade(runs),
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
