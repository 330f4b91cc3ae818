//! The arbiter with the kernel's DRBD, through seeded faults. Both copies are in one machine: `cargo xtask vm storage`.

mod disk;
mod node;
mod relay;
mod writer;

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_replication::{Disk, LinkState, Record, Side, Status, Step, load_module};

use node::{Node, Shared};

const SIDES: [Side; 2] = [Side::A, Side::B];
const TIMEOUT: Duration = Duration::from_secs(120);
const FAULTS: usize = 30;

#[derive(Clone, Copy, Debug)]
enum Fault {
    PowerOff(Side),
    /// The two cannot reach each other, and this one cannot reach the store.
    Partition(Side),
    /// With whether the metadata fails too.
    FailDisk(Side, bool),
    /// The machine does not return, and an empty one takes its place.
    Replace(Side),
    PowerOffBoth,
    SwitchOver,
}

struct Cluster {
    nodes: [Node; 2],
    shared: Shared,
    /// The side of the pod.
    wanted: Side,
    /// The side that cannot reach the store, and so takes no step.
    isolated: Option<Side>,
    last_steps: [Option<Step>; 2],
    start: Instant,
}

impl Cluster {
    fn run_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) -> Result<()> {
        let start = Instant::now();
        while !is_done(self) {
            let state = || std::fs::read_to_string("/proc/drbd").unwrap_or_default();
            ensure!(start.elapsed() < TIMEOUT, "timed out until {what}: {:?}\n{}", self.shared.record, state());
            for side in SIDES {
                if self.nodes[side as usize].is_off || self.isolated == Some(side) {
                    continue;
                }
                self.wanted = self.shared.record.holder.unwrap_or(self.wanted);
                let (step, result) = self.nodes[side as usize].step(&mut self.shared, self.wanted == side)?;
                if self.last_steps[side as usize].replace(step) != Some(step) {
                    eprintln!("{:7.1} {side:?}: {step:?}: {result:?}", self.start.elapsed().as_secs_f64());
                }
            }
            self.shared.history.check()?;
            std::thread::sleep(Duration::from_millis(30));
        }
        Ok(())
    }

    fn wait_for_writes(&mut self) -> Result<()> {
        // More than can have been in flight.
        let count = self.shared.history.count() + 20;
        self.run_until("writes succeed", |cluster| cluster.shared.history.count() > count)
    }

    fn wait_until_replicated(&mut self) -> Result<()> {
        self.last_steps = [None; 2];
        self.run_until("both copies are current", |cluster| {
            cluster.last_steps == [Some(Step::Wait(Status::Replicated)); 2]
        })?;
        self.wait_for_writes()
    }

    fn is_resynchronizing(&self) -> bool {
        let link = |node: &Node| node.resource.state().ok()??.link;
        self.nodes.iter().any(|node| link(node) == Some(LinkState::Connected(Disk::Inconsistent)))
    }

    fn inject(&mut self, fault: Fault) -> Result<()> {
        eprintln!("{:7.1} {fault:?}, with the pod on {:?}", self.start.elapsed().as_secs_f64(), self.wanted);
        self.shared.network.is_cut.store(!matches!(fault, Fault::FailDisk(..) | Fault::SwitchOver), SeqCst);
        match fault {
            Fault::PowerOff(side) => self.nodes[side as usize].power_off()?,
            Fault::Partition(side) => self.isolated = Some(side),
            Fault::FailDisk(side, with_metadata) => {
                let disks = &self.nodes[side as usize].disks[..=usize::from(with_metadata)];
                disks.iter().try_for_each(|disk| disk.set_failed(true))?;
            }
            Fault::Replace(side) => {
                self.nodes[side as usize].power_off()?;
                self.nodes[side as usize].has_image = false;
            }
            Fault::PowerOffBoth => self.nodes.iter_mut().try_for_each(Node::power_off)?,
            Fault::SwitchOver => self.wanted = self.wanted.other(),
        }
        Ok(())
    }

    fn repair(&mut self) -> Result<()> {
        self.shared.network.is_cut.store(false, SeqCst);
        self.isolated = None;
        for node in &mut self.nodes {
            node.is_off = false;
            node.disks.iter().try_for_each(|disk| disk.set_failed(false))?;
        }
        Ok(())
    }
}

/// Returns the faults of one machine or of the network.
fn single_faults(side: Side) -> [Fault; 4] {
    [Fault::PowerOff(side), Fault::Partition(side), Fault::FailDisk(side, false), Fault::FailDisk(side, true)]
}

#[test]
fn no_acknowledged_write_is_lost() -> Result<()> {
    let seed = std::env::var_os("CORTEN_SEED").map_or(Ok(1), |seed| seed.to_string_lossy().parse())?;
    let mut random = fastrand::Rng::with_seed(seed);
    load_module()?;
    let directory = tempfile::tempdir_in("/dev/shm")?;
    let nodes = [Node::new(Side::A, directory.path())?, Node::new(Side::B, directory.path())?];
    let (record, history) = (Record::held_by(Side::A), writer::History::default());
    let shared = Shared { record, history, network: Arc::default(), attachments: 0 };
    let mut cluster =
        Cluster { nodes, shared, wanted: Side::A, isolated: None, last_steps: [None; 2], start: Instant::now() };
    cluster.nodes[0].resource.create_metadata()?;
    cluster.nodes[0].has_image = true;
    cluster.wait_until_replicated()?;

    // Each kind of fault comes once, on the pod's side and on the other, before any comes again.
    let mut remaining: Vec<(usize, bool)> = Vec::new();
    let mut second_faults = 0;
    let mut slowest = Duration::ZERO;
    for _ in 0..FAULTS {
        if remaining.is_empty() {
            remaining = (0..7).flat_map(|kind| [(kind, true), (kind, false)]).collect();
            random.shuffle(&mut remaining);
        }
        let (kind, is_pod_side) = remaining.pop().context("no fault")?;
        let side = if is_pod_side { cluster.wanted } else { cluster.wanted.other() };
        let fault =
            [&single_faults(side)[..], &[Fault::Replace(side), Fault::PowerOffBoth, Fault::SwitchOver]].concat()[kind];
        let start = Instant::now();
        cluster.inject(fault)?;
        if !matches!(fault, Fault::PowerOffBoth) {
            let writers = cluster.shared.history.writers();
            let must_move = is_pod_side || matches!(fault, Fault::SwitchOver);
            cluster
                .run_until("the pod has moved", |cluster| !must_move || cluster.shared.history.writers() > writers)?;
            cluster.wait_for_writes()?;
            slowest = slowest.max(start.elapsed());
        }
        cluster.repair()?;
        if random.bool() {
            cluster.last_steps = [None; 2];
            cluster.run_until("a copy catches up", |cluster| {
                cluster.is_resynchronizing() || cluster.last_steps == [Some(Step::Wait(Status::Replicated)); 2]
            })?;
            if cluster.is_resynchronizing() {
                second_faults += 1;
                let faults = SIDES.map(single_faults).concat();
                cluster.inject(faults[random.usize(..faults.len())])?;
                let end = Instant::now() + Duration::from_secs(random.u64(1..8));
                cluster.run_until("the fault has lasted", |_| Instant::now() > end)?;
                cluster.repair()?;
            }
        }
        cluster.wait_until_replicated()?;
    }
    // A last writer on the other copy reads what this one has written.
    cluster.inject(Fault::PowerOff(cluster.wanted))?;
    cluster.wait_for_writes()?;
    let history = &cluster.shared.history;
    eprintln!(
        "seed {seed}: {FAULTS} faults and {second_faults} during resynchronization; {} writers found all {} acknowledged writes; \
         writes succeeded again within {slowest:.1?}",
        history.writers(),
        history.count()
    );
    ensure!(second_faults > 0, "no fault came during a resynchronization");
    history.check()
}
