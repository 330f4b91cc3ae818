//! Fault injection.

use std::fmt;
use std::time::Duration;

use corten_base::Random;
use corten_testkit::LinkFaults;

use crate::cluster::Cluster;
use crate::world::FaultProfile;

/// Largest clock jump in seconds.
const MAX_CLOCK_JUMP: usize = 120;

/// An injectable fault. Machines are identified by index.
pub(crate) enum Fault {
    RestartControllers,
    RestartScheduler,
    RestartServer,
    RestartAgent(usize),
    /// Turns a machine off, or back on.
    TogglePower(usize),
    /// Cuts or restores a machine's link.
    TogglePartition(usize),
    ClockJump(Option<usize>, i64),
    /// Sets or clears the faults on the link of the controllers, the scheduler or a machine.
    SetLinkFaults(usize, Option<LinkFaults>),
    /// A container on a machine exits with an error.
    ContainerExit(usize),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RestartControllers => write!(f, "the controllers are killed and restarted"),
            Self::RestartScheduler => write!(f, "the scheduler is killed and restarted"),
            Self::RestartServer => write!(f, "the API server is restarted"),
            Self::RestartAgent(index) => write!(f, "the agent of machine {index} is killed and restarted"),
            Self::TogglePower(index) => write!(f, "machine {index} is powered off or on"),
            Self::TogglePartition(index) => write!(f, "the link of machine {index} is cut or restored"),
            Self::ClockJump(None, seconds) => write!(f, "the control plane's clock jumps by {seconds} s"),
            Self::ClockJump(Some(index), seconds) => write!(f, "the clock of machine {index} jumps by {seconds} s"),
            Self::SetLinkFaults(link, None) => write!(f, "faults are cleared on link {link}"),
            Self::SetLinkFaults(link, Some(faults)) => {
                let LinkFaults {
                    delay,
                    lost_responses: unanswered,
                    duplicate_events: repeated,
                    broken_watches: lost,
                    ..
                } = faults;
                write!(
                    f,
                    "link {link}: delay {delay:?}; per 1000: {unanswered} lost responses, {repeated} duplicate events, {lost} broken watches"
                )
            }
            Self::ContainerExit(index) => write!(f, "a container of machine {index} exits with code 1"),
        }
    }
}

/// Returns random link faults that the profile allows.
fn random_link_faults(random: &Random, profile: FaultProfile) -> LinkFaults {
    let slow = if profile.watches_are_slow { 30_000 } else { 500 };
    LinkFaults {
        random: random.clone(),
        delay: Duration::from_millis([1, 20, slow][random.below(3)]),
        lost_responses: if profile.responses_are_lost { random.below(100) } else { 0 },
        duplicate_events: random.below(200),
        broken_watches: random.below(100),
    }
}

impl Fault {
    /// Picks a random fault that the profile allows.
    pub(crate) fn choose(cluster: &Cluster, profile: FaultProfile) -> Self {
        let random = &cluster.random;
        let machine = random.below(cluster.machines.len());
        match random.below(if profile.pods_are_lost { 12 } else { 8 }) {
            0 => Self::RestartControllers,
            1 => Self::RestartScheduler,
            2 => Self::RestartServer,
            3 => Self::RestartAgent(machine),
            4 => {
                let seconds = i64::try_from(random.below(2 * MAX_CLOCK_JUMP)).unwrap_or(0) - MAX_CLOCK_JUMP as i64;
                Self::ClockJump((random.below(2) == 0).then_some(machine), seconds)
            }
            5 => Self::SetLinkFaults(random.below(2), None),
            6 | 7 => Self::SetLinkFaults(random.below(2), Some(random_link_faults(random, profile))),
            8 => Self::TogglePower(machine),
            9 => Self::TogglePartition(machine),
            10 => Self::SetLinkFaults(2 + machine, Some(random_link_faults(random, profile))),
            _ => Self::ContainerExit(machine),
        }
    }

    /// Injects the fault.
    pub(crate) async fn inject(self, cluster: &mut Cluster) -> anyhow::Result<()> {
        match self {
            Self::RestartControllers => cluster.restart_controllers().await,
            Self::RestartScheduler => cluster.restart_scheduler().await,
            Self::RestartServer => cluster.plane.restart_server().await?,
            Self::RestartAgent(at) => {
                let machine = &cluster.machines[at].machine;
                if machine.has_agent() {
                    machine.stop_agent().await;
                    machine.spawn_agent();
                }
            }
            Self::TogglePower(at) => {
                let machine = &cluster.machines[at].machine;
                if machine.has_agent() {
                    machine.lose_power().await;
                } else {
                    machine.spawn_agent();
                }
            }
            Self::TogglePartition(at) => {
                let link = &cluster.machines[at].link;
                if link.is_cut() { link.restore() } else { link.cut() }
            }
            Self::ClockJump(None, seconds) => cluster.plane.clock().jump(seconds),
            Self::ClockJump(Some(at), seconds) => cluster.machines[at].clock.jump(seconds),
            Self::SetLinkFaults(at, faults) => {
                let machine = at.checked_sub(cluster.links.len()).map(|at| &cluster.machines[at].link);
                machine.unwrap_or_else(|| &cluster.links[at]).set_faults(faults);
            }
            Self::ContainerExit(at) => {
                let runtime = &cluster.machines[at].machine.runtime;
                let is_running =
                    |pod: &corten_hollow::PodState| pod.containers.iter().any(|container| container.exit.is_none());
                let pods: Vec<_> = runtime.pods().into_iter().filter(is_running).collect();
                if let Some(pod) = pods.get(cluster.random.below(pods.len())) {
                    runtime.exit_container(&pod.name, "c", 1)?;
                }
            }
        }
        Ok(())
    }
}

/// Clears all faults.
pub(crate) fn heal(cluster: &Cluster) {
    cluster.links.iter().for_each(|link| link.set_faults(None));
    for node in &cluster.machines {
        node.link.set_faults(None);
        node.link.restore();
        if !node.machine.has_agent() {
            node.machine.spawn_agent();
        }
    }
}
