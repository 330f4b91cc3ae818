//! Fault injection.

use std::fmt;
use std::time::Duration;

use corten_base::Random;
use corten_testkit::Trouble;

use crate::cluster::Cluster;
use crate::world::Weather;

/// Largest clock jump in seconds.
const FARTHEST: usize = 120;

/// An injectable fault. Machines are identified by index.
pub(crate) enum Fault {
    RestartControllers,
    RestartScheduler,
    RestartServer,
    RestartAgent(usize),
    /// Turns a machine off, or back on.
    Power(usize),
    /// Cuts or restores a machine's link.
    Cut(usize),
    Clock(Option<usize>, i64),
    /// Sets or clears the faults on the link of the controllers, the scheduler or a machine.
    Disturb(usize, Option<Trouble>),
    /// A container on a machine exits with an error.
    End(usize),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RestartControllers => write!(f, "the controllers are killed and restarted"),
            Self::RestartScheduler => write!(f, "the scheduler is killed and restarted"),
            Self::RestartServer => write!(f, "the API server is restarted"),
            Self::RestartAgent(at) => write!(f, "the agent of machine {at} is killed and restarted"),
            Self::Power(at) => write!(f, "machine {at} is powered off or on"),
            Self::Cut(at) => write!(f, "the link of machine {at} is cut or restored"),
            Self::Clock(None, seconds) => write!(f, "the control plane's clock jumps by {seconds} s"),
            Self::Clock(Some(at), seconds) => write!(f, "the clock of machine {at} jumps by {seconds} s"),
            Self::Disturb(wire, None) => write!(f, "faults are cleared on link {wire}"),
            Self::Disturb(wire, Some(trouble)) => {
                let Trouble { delay, unanswered, repeated, lost, .. } = trouble;
                write!(
                    f,
                    "link {wire}: delay {delay:?}; per 1000: {unanswered} lost responses, {repeated} duplicate events, {lost} broken watches"
                )
            }
            Self::End(at) => write!(f, "a container of machine {at} exits with code 1"),
        }
    }
}

/// Returns random link faults that the profile allows.
fn trouble(random: &Random, weather: Weather) -> Trouble {
    let slow = if weather.watches_are_slow { 30_000 } else { 500 };
    Trouble {
        random: random.clone(),
        delay: Duration::from_millis([1, 20, slow][random.below(3)]),
        unanswered: if weather.answers_are_lost { random.below(100) } else { 0 },
        repeated: random.below(200),
        lost: random.below(100),
    }
}

impl Fault {
    /// Picks a random fault that the profile allows.
    pub(crate) fn choose(cluster: &Cluster, weather: Weather) -> Self {
        let random = &cluster.random;
        let machine = random.below(cluster.machines.len());
        match random.below(if weather.pods_are_lost { 12 } else { 8 }) {
            0 => Self::RestartControllers,
            1 => Self::RestartScheduler,
            2 => Self::RestartServer,
            3 => Self::RestartAgent(machine),
            4 => {
                let seconds = i64::try_from(random.below(2 * FARTHEST)).unwrap_or(0) - FARTHEST as i64;
                Self::Clock(Some(machine).filter(|_| random.below(2) == 0), seconds)
            }
            5 => Self::Disturb(random.below(2), None),
            6 | 7 => Self::Disturb(random.below(2), Some(trouble(random, weather))),
            8 => Self::Power(machine),
            9 => Self::Cut(machine),
            10 => Self::Disturb(2 + machine, Some(trouble(random, weather))),
            _ => Self::End(machine),
        }
    }

    /// Injects the fault.
    pub(crate) async fn strike(self, cluster: &mut Cluster) -> anyhow::Result<()> {
        match self {
            Self::RestartControllers => cluster.restart_controllers().await,
            Self::RestartScheduler => cluster.restart_scheduler().await,
            Self::RestartServer => cluster.plane.restart_server().await?,
            Self::RestartAgent(at) => {
                let machine = &cluster.machines[at].machine;
                if machine.has_agent() {
                    machine.stop_agent().await;
                    machine.start_agent_alone();
                }
            }
            Self::Power(at) => {
                let machine = &cluster.machines[at].machine;
                if machine.has_agent() {
                    machine.lose_power().await;
                } else {
                    machine.start_agent_alone();
                }
            }
            Self::Cut(at) => {
                let wire = &cluster.machines[at].wire;
                if wire.is_cut() { wire.mend() } else { wire.cut() }
            }
            Self::Clock(None, seconds) => cluster.plane.clock().jump(seconds),
            Self::Clock(Some(at), seconds) => cluster.machines[at].clock.jump(seconds),
            Self::Disturb(at, trouble) => {
                let machine = at.checked_sub(cluster.wires.len()).map(|at| &cluster.machines[at].wire);
                machine.unwrap_or_else(|| &cluster.wires[at]).disturb(trouble);
            }
            Self::End(at) => {
                let runtime = &cluster.machines[at].machine.runtime;
                let runs = |pod: &corten_hollow::PodState| pod.containers.iter().any(|own| own.exit.is_none());
                let pods: Vec<_> = runtime.pods().into_iter().filter(runs).collect();
                if let Some(pod) = pods.get(cluster.random.below(pods.len())) {
                    runtime.end(&pod.name, "c", 1)?;
                }
            }
        }
        Ok(())
    }
}

/// Clears all faults.
pub(crate) fn heal(cluster: &Cluster) {
    cluster.wires.iter().for_each(|wire| wire.disturb(None));
    for place in &cluster.machines {
        place.wire.disturb(None);
        place.wire.mend();
        if !place.machine.has_agent() {
            place.machine.start_agent_alone();
        }
    }
}
