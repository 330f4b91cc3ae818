//! Checks the arbiter against a model of DRBD, in every state that any number of faults can reach.

mod cluster;
mod drbd;

use corten_replication::{Disk, Hints, Local, Record, Side, Step, plan};
use stateright::{Checker, HasDiscoveries, Model, Property};

use cluster::{Agent, Cluster, Event, Planner, SIDES};

const NO_LOSS: &str = "no acknowledged write is lost";
const ONE_WRITER: &str = "only one copy is written";
const RECOVERS: &str = "the volume recovers once the faults end";
const FAILS_OVER: &str = "a trusted copy takes over while the other machine is off";

struct Volume {
    planner: Planner,
    /// Whether images are destroyed and the store is restored. A volume may then have to wait for an operator.
    has_disasters: bool,
    reconnects: bool,
}

const PRODUCT: Volume = Volume { planner: plan, has_disasters: false, reconnects: false };

impl Model for Volume {
    type State = Cluster;
    type Action = Event;

    fn init_states(&self) -> Vec<Cluster> {
        vec![Cluster::new(self.reconnects)]
    }

    fn actions(&self, cluster: &Cluster, events: &mut Vec<Event>) {
        events.extend([Event::LateWrite, Event::Handshake, Event::Partition]);
        events.extend(self.has_disasters.then_some(Event::RestoreStore));
        for side in SIDES {
            match cluster.agents[side as usize] {
                Agent::Idle => events.push(Event::Read(side)),
                // No step depends on both hints.
                Agent::HasRead { .. } => {
                    events.extend(
                        [false, true].map(|hint| Event::Plan(side, Hints { is_wanted: hint, has_timed_out: hint })),
                    );
                }
                _ => events.extend([Event::Act(side), Event::RestartAgent(side)]),
            }
            if cluster.pair.kernel(side).is_some() {
                let others =
                    [Event::ClientWrite, Event::Resynchronize, Event::NoticeLoss, Event::PowerOff, Event::FailDisk];
                events.extend(others.map(|event| event(side)));
                events.push(Event::WritersExit(side));
            }
            events.extend(self.has_disasters.then_some(Event::DestroyImage(side)));
        }
    }

    fn next_state(&self, cluster: &Cluster, event: Event) -> Option<Cluster> {
        cluster.after(event, self.planner).filter(|next| next != cluster).map(Cluster::normalized)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_LOSS, |_, cluster: &Cluster| !cluster.pair.has_lost_data),
            Property::always(ONE_WRITER, |_, cluster: &Cluster| !SIDES.iter().all(|side| can_write(cluster, *side))),
            Property::always(RECOVERS, |volume: &Self, cluster: &Cluster| {
                let recovers = |wanted: Side| {
                    let end = volume.settle(*cluster, &SIDES, wanted);
                    can_write(&end, wanted) && SIDES.iter().all(|side| is_trusted(&end, *side))
                };
                volume.has_disasters || !is_at_rest(cluster) || SIDES.into_iter().all(recovers)
            }),
            Property::always(FAILS_OVER, |volume: &Self, cluster: &Cluster| {
                let takes_over = |side: Side| {
                    let alone = cluster.after(Event::PowerOff(side.other()), volume.planner);
                    alone.is_some_and(|alone| can_write(&volume.settle(alone, &[side], side), side))
                };
                !is_at_rest(cluster) || SIDES.into_iter().filter(|side| is_trusted(cluster, *side)).all(takes_over)
            }),
        ]
    }
}

impl Volume {
    /// Runs these nodes without faults, with the pod on `wanted`.
    fn settle(&self, mut cluster: Cluster, running: &[Side], wanted: Side) -> Cluster {
        for _ in 0..100 {
            let before = cluster;
            for &side in running {
                let hints = Hints { is_wanted: side == wanted, has_timed_out: running.len() == 1 };
                let agent = [Event::Read(side), Event::Plan(side, hints), Event::Act(side), Event::Act(side)];
                for event in
                    agent.into_iter().chain([Event::NoticeLoss(side), Event::Handshake, Event::Resynchronize(side)])
                {
                    cluster = cluster.after(event, self.planner).unwrap_or(cluster);
                }
            }
            if cluster == before {
                break;
            }
        }
        cluster
    }
}

fn can_write(cluster: &Cluster, side: Side) -> bool {
    cluster.pair.write_targets(side).contains(&true)
}

fn is_at_rest(cluster: &Cluster) -> bool {
    cluster.agents == [Agent::Idle; 2] && cluster.late_write.is_none()
}

fn is_trusted(cluster: &Cluster, side: Side) -> bool {
    let replica = cluster.record[side];
    let is_attached =
        |kernel: drbd::Kernel| replica.attachment == Some(kernel.attachment) && kernel.disk == Disk::UpToDate;
    replica.is_trusted && cluster.pair.kernel(side).is_some_and(is_attached)
}

/// Returns the events that lead to a violation of a property.
fn find_violation(volume: Volume, property: &'static str) -> Vec<Event> {
    let checker = volume.checker().finish_when(HasDiscoveries::AllOf([property].into()));
    checker.spawn_bfs().join().discovery(property).map(|path| path.into_actions()).unwrap_or_default()
}

fn check(has_disasters: bool) {
    let checker =
        Volume { has_disasters, ..PRODUCT }.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    eprintln!("{} states, depth {}", checker.unique_state_count(), checker.max_depth());
    if let Some((property, path)) = checker.discoveries().into_iter().next() {
        let last = *path.last_state();
        let describe = |(cluster, event): (Cluster, Option<Event>)| match event? {
            Event::Act(side) => Some(format!("{side:?}: {:?}", cluster.agents[side as usize])),
            event => Some(format!("{event:?}")),
        };
        let events = Vec::from_iter(path.into_vec().into_iter().filter_map(describe));
        panic!(
            "{property}: violated after these events, in which A is always the source:\n{}\nin {last:?}",
            events.join("\n")
        );
    }
}

#[test]
fn a_volume_is_safe_and_recovers_from_crashes_partitions_and_failed_disks() {
    check(false);
}

#[test]
fn a_volume_is_safe_when_images_are_destroyed_and_the_store_is_restored() {
    check(true);
}

#[test]
fn a_copy_that_keeps_its_trust_after_its_disk_failed_loses_data() {
    fn planner(side: Side, record: &Record, local: &Local, hints: Hints) -> Step {
        let Local::Up(mut device) = *local else { return plan(side, record, local, hints) };
        let mut record = *record;
        if record[side].is_trusted && record.holder.is_none() && device.disk == Disk::Consistent {
            record[side].attachment = Some(device.attachment);
            device.disk = Disk::UpToDate;
        }
        plan(side, &record, &Local::Up(device), hints)
    }
    let events = find_violation(Volume { planner, ..PRODUCT }, NO_LOSS);
    assert!(events.iter().any(|event| matches!(event, Event::FailDisk(_))), "{events:?}");
}

#[test]
fn a_loser_that_resumes_before_its_writers_are_killed_loses_data() {
    fn planner(side: Side, record: &Record, local: &Local, hints: Hints) -> Step {
        let Local::Up(mut device) = *local else { return plan(side, record, local, hints) };
        device.has_writers = false;
        plan(side, record, &Local::Up(device), hints)
    }
    assert_ne!(find_violation(Volume { planner, ..PRODUCT }, NO_LOSS), []);
}

#[test]
fn a_connection_that_drbd_can_repeat_loses_data() {
    assert_ne!(find_violation(Volume { reconnects: true, ..PRODUCT }, NO_LOSS), []);
}
