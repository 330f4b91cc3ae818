//! Checks every store commit against the invariants.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

use anyhow::Result;
use corten_hollow::Machine;
use corten_store::{Event, Store};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::invariants::{INVARIANTS, Invariant};
use crate::report::{Report, Violation};
use crate::world::{Change, FaultProfile, Object, World};

/// Number of recent trace lines included in a violation.
const TRACE_CONTEXT_LINES: usize = 40;
/// Kinds that change constantly and are left out of the trace.
const UNTRACED_KINDS: [&str; 2] = ["Event", "Lease"];

/// Store observer. Clones share state.
#[derive(Clone)]
pub(crate) struct Observer(Arc<Mutex<State>>);

struct State {
    start: Instant,
    world: World,
    invariants: Vec<Box<dyn Invariant>>,
    machines: Vec<Arc<Machine>>,
    hash: DefaultHasher,
    commits: usize,
    steps: usize,
    seed: u64,
    trace: bool,
    lines: VecDeque<String>,
    violation: Option<Violation>,
}

impl Observer {
    /// Watches a store from its first revision.
    pub(crate) fn start(store: &Store) -> Result<Self> {
        let this = Self(Arc::new(Mutex::new(State {
            start: Instant::now(),
            world: World::default(),
            invariants: INVARIANTS.iter().map(|make| make()).collect(),
            machines: Vec::new(),
            hash: DefaultHasher::new(),
            commits: 0,
            steps: 0,
            seed: 0,
            trace: false,
            lines: VecDeque::new(),
            violation: None,
        })));
        let (observer, mut watch) = (this.clone(), store.watch(b"/registry/".to_vec().into(), 1)?);
        tokio::spawn(async move {
            while let Ok(events) = watch.next().await {
                observer.state().commit(&events);
            }
            observer
                .state()
                .record_violation("the store's history covers the whole run", "the observer fell behind".into());
        });
        Ok(this)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Sets the machines whose containers are tracked.
    pub(crate) fn set_machines(&self, machines: Vec<Arc<Machine>>) {
        self.state().machines = machines;
    }

    /// Resets the counters for a new seed.
    pub(crate) fn begin(&self, seed: u64, profile: FaultProfile, trace: bool) {
        let mut state = self.state();
        (state.seed, state.trace, state.world.profile) = (seed, trace, profile);
        (state.hash, state.commits) = (DefaultHasher::new(), 0);
        state.lines.clear();
    }

    /// Records a workload or fault step.
    pub(crate) fn step(&self, description: &str) {
        let mut state = self.state();
        state.steps += 1;
        let line = format!("step {}: {description}", state.steps);
        state.log(line);
    }

    /// Records the response to a request.
    pub(crate) fn record_response(&self, response: String) {
        self.state().log(response);
    }

    /// Records a violation that was detected outside the store.
    pub(crate) fn record_violation(&self, invariant: &str, detail: String) {
        self.state().record_violation(invariant, detail);
    }

    /// Returns whether an invariant was violated.
    pub(crate) fn has_violation(&self) -> bool {
        self.state().violation.is_some()
    }

    /// Sets whether the cluster is expected to be idle.
    pub(crate) fn expect_idle(&self, idle: bool) {
        self.state().world.idle = idle;
    }

    /// Returns the first invariant whose steady-state check fails, with the reason.
    pub(crate) fn first_unconverged(&self) -> Option<(&'static str, String)> {
        let state = &mut *self.state();
        let world = &state.world;
        state
            .invariants
            .iter()
            .find_map(|invariant| invariant.check_converged(world).err().map(|why| (invariant.description(), why)))
    }

    /// Calls `inspect` with the current objects.
    pub(crate) fn with_world<T>(&self, inspect: impl FnOnce(&World) -> T) -> T {
        inspect(&self.state().world)
    }

    /// Returns the result of the run.
    pub(crate) fn report(&self) -> Report {
        let mut state = self.state();
        let violation = state.violation.take();
        Report { seed: state.seed, steps: state.steps, commits: state.commits, hash: state.hash.finish(), violation }
    }
}

impl State {
    fn commit(&mut self, events: &[Event]) {
        self.commits += 1;
        self.world.now = self.start.elapsed().as_secs();
        for event in events {
            self.hash.write(&event.key);
            // The CA's key does not follow from the seed: ring makes the getrandom system call itself.
            if !event.key.ends_with(b"/kube-root-ca.crt") {
                self.hash.write(event.entry.as_ref().map_or(b"", |entry| &entry.value));
            }
            let key = String::from_utf8_lossy(&event.key).into_owned();
            let after = event.entry.as_ref().and_then(|entry| Object::parse(&entry.value));
            let before = match &after {
                Some(after) => self.world.objects.insert(key, after.clone()),
                None => self.world.objects.remove(&key),
            };
            if before.is_some() || after.is_some() {
                self.change(&Change { before, after });
            }
        }
    }

    fn change(&mut self, change: &Change) {
        let object = change.object();
        if !UNTRACED_KINDS.contains(&&*object.kind) {
            let what = match (&change.before, &change.after) {
                (_, None) => "deleted",
                (None, _) => "created",
                _ => "",
            };
            self.log(format!("{} {what}", object.summary()));
        }
        if change.created().is_some_and(|object| object.kind == "Pod") {
            self.world.running = running(&self.machines);
        }
        for at in 0..self.invariants.len() {
            if let Err(why) = self.invariants[at].check_change(&self.world, change) {
                let description = self.invariants[at].description();
                self.record_violation(description, why);
            }
        }
    }

    fn log(&mut self, line: String) {
        let line = format!("{:9.3} {}", self.start.elapsed().as_secs_f64(), line.trim_end());
        if self.trace {
            println!("{line}");
        }
        if self.lines.len() == TRACE_CONTEXT_LINES {
            self.lines.pop_front();
        }
        self.lines.push_back(line);
    }

    /// Keeps only the first violation, with the preceding trace lines.
    fn record_violation(&mut self, invariant: &str, detail: String) {
        if self.violation.is_none() {
            let mut violation = Violation::new(self.seed, self.steps, invariant, detail);
            violation.before = self.lines.iter().cloned().collect();
            self.violation = Some(violation);
        }
    }
}

/// Returns the UIDs of pods with running containers, by namespace and name.
fn running(machines: &[Arc<Machine>]) -> BTreeMap<(String, String), std::collections::BTreeSet<String>> {
    let mut running: BTreeMap<_, std::collections::BTreeSet<String>> = BTreeMap::new();
    for pod in machines.iter().flat_map(|machine| machine.runtime.pods()) {
        if pod.containers.iter().any(|container| container.exit.is_none()) {
            running.entry((pod.namespace, pod.name)).or_default().insert(pod.uid);
        }
    }
    running
}
