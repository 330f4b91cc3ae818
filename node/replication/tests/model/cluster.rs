//! The store and the two nodes' agents, which read, plan and act in separate steps.
//!
//! Nothing makes an agent take its next step, so the model includes a store without a quorum and a node that cannot reach it.

use corten_replication::{AttachmentId, Hints, Local, Record, Side, Step};

use crate::drbd::{Image, Machine, Pair};

pub(crate) const SIDES: [Side; 2] = [Side::A, Side::B];
/// Plans as the product does, or without one of its guards.
pub(crate) type Planner = fn(Side, &Record, &Local, Hints) -> Step;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Agent {
    #[default]
    Idle,
    /// It has read this record, which may have changed since.
    HasRead {
        record: Record,
        is_latest: bool,
    },
    HasPlanned(Step),
    /// The write of a `Step::Connect` is confirmed.
    MayConnect {
        peer: AttachmentId,
        yields: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Cluster {
    pub(crate) record: Record,
    pub(crate) pair: Pair,
    pub(crate) agents: [Agent; 2],
    /// A write whose agent has died or timed out. It may still succeed.
    pub(crate) late_write: Option<Record>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Read(Side),
    Plan(Side, Hints),
    Act(Side),
    LateWrite,
    ClientWrite(Side),
    Handshake,
    Resynchronize(Side),
    NoticeLoss(Side),
    RestartAgent(Side),
    /// Also stands for a step that promotes or demotes, and is interrupted halfway.
    WritersExit(Side),
    PowerOff(Side),
    FailDisk(Side),
    DestroyImage(Side),
    Partition,
    RestoreStore,
}

impl Cluster {
    /// Returns a new volume, which has one copy.
    pub(crate) fn new(reconnects: bool) -> Self {
        let image = Image { is_current: true, is_complete: true, ..Image::default() };
        let machines = [Machine { image: Some(image), kernel: None }, Machine::default()];
        let pair = Pair { machines, reconnects, ..Pair::default() };
        Self { record: Record::held_by(Side::A), pair, agents: Default::default(), late_write: None }
    }

    /// Returns `None` if the event cannot happen.
    pub(crate) fn after(mut self, event: Event, planner: Planner) -> Option<Self> {
        match event {
            Event::Read(side) => {
                let is_idle = self.agents[side as usize] == Agent::Idle;
                self.agents[side as usize] =
                    is_idle.then_some(Agent::HasRead { record: self.record, is_latest: true })?;
            }
            Event::Plan(side, hints) => {
                let Agent::HasRead { record, is_latest } = self.agents[side as usize] else { return None };
                self.agents[side as usize] = match planner(side, &record, &self.pair.observe(side), hints) {
                    Step::Wait(_) => Agent::Idle,
                    step if written(step).is_some() && !is_latest => Agent::Idle,
                    step => Agent::HasPlanned(step),
                };
            }
            Event::Act(side) => match std::mem::take(&mut self.agents[side as usize]) {
                Agent::HasPlanned(step) => self.act(side, step),
                Agent::MayConnect { peer, yields } => self.pair.connect(side, peer, yields),
                Agent::Idle | Agent::HasRead { .. } => return None,
            },
            Event::LateWrite => self.write(self.late_write?),
            Event::ClientWrite(side) => {
                let targets = Some(self.pair.write_targets(side)).filter(|targets| targets.contains(&true))?;
                self.pair.acknowledge(targets);
            }
            Event::Handshake => self.pair.handshake().then_some(())?,
            Event::Resynchronize(side) => self.pair.resynchronize(side).then_some(())?,
            Event::NoticeLoss(side) => self.pair.has_unnoticed_loss(side).then(|| self.pair.notice_loss(side))?,
            Event::RestartAgent(side) => self.restart_agent(side),
            Event::PowerOff(side) => {
                self.restart_agent(side);
                self.pair.power_off(side);
            }
            Event::WritersExit(side) => self.pair.change(side, |kernel| kernel.has_writers = false),
            Event::FailDisk(side) => self.pair.fail_disk(side),
            Event::DestroyImage(side) => {
                self.restart_agent(side);
                self.pair.power_off(side);
                self.pair.machines[side as usize].image = None;
            }
            Event::Partition => self.pair.is_wired = false,
            // Nodes start again in the new epoch.
            Event::RestoreStore => {
                self.write(Record::unknown());
                self.agents = Default::default();
            }
        }
        Some(self)
    }

    /// Returns one state for all that differ only in the names of the sides and of the attachments.
    pub(crate) fn normalized(mut self) -> Self {
        if self.record.source == Some(Side::B) {
            self.pair.machines.reverse();
            self.agents.reverse();
            for record in records(&mut self.record, &mut self.late_write, &mut self.agents) {
                record.replicas.reverse();
                [&mut record.holder, &mut record.source].into_iter().flatten().for_each(|side| *side = side.other());
            }
        }
        self.renumber();
        self
    }

    fn act(&mut self, side: Side, step: Step) {
        let pair = &mut self.pair;
        match step {
            Step::Wait(_) => {}
            Step::Write(record) => self.write(record),
            Step::Connect { record, yields } => {
                self.write(record);
                let connect = |peer| Agent::MayConnect { peer, yields };
                self.agents[side as usize] = record[side.other()].attachment.map_or(Agent::Idle, connect);
            }
            Step::CreateImage => pair.machines[side as usize].image = Some(Image::default()),
            Step::Attach => {
                pair.attach(side, AttachmentId(u64::MAX));
                self.renumber();
            }
            Step::Lead => pair.lead(side),
            Step::Outdate => pair.outdate(side),
            Step::Disconnect => pair.disconnect(side),
            Step::Promote { force } => pair.promote(side, force),
            Step::Demote => pair.demote(side),
            Step::Resume => pair.resume(side),
            Step::KillWriters => pair.change(side, |kernel| kernel.has_writers = false),
            Step::Detach => pair.fail_disk(side),
            Step::Remove => pair.power_off(side),
        }
    }

    /// Changes the record, so that all other pending writes fail.
    fn write(&mut self, record: Record) {
        self.record = record;
        self.late_write = None;
        for agent in &mut self.agents {
            match agent {
                Agent::HasRead { is_latest, .. } => *is_latest = false,
                Agent::HasPlanned(step) if written(*step).is_some() => *agent = Agent::Idle,
                _ => {}
            }
        }
    }

    fn restart_agent(&mut self, side: Side) {
        if let Agent::HasPlanned(step) = std::mem::take(&mut self.agents[side as usize]) {
            self.late_write = written(step).or(self.late_write);
        }
    }

    /// Numbers the attachments by their first appearance. They are only compared, so any number of faults gives finitely many states.
    fn renumber(&mut self) {
        let mut seen = [None; 16];
        let mut rename = |id: &mut AttachmentId| {
            let index = seen.iter().position(|other| other.is_none_or(|other| other == *id)).unwrap_or(seen.len());
            seen[index] = Some(std::mem::replace(id, AttachmentId(index as u64)));
        };
        for kernel in self.pair.machines.iter_mut().flat_map(|machine| &mut machine.kernel) {
            rename(&mut kernel.attachment);
            kernel.link.iter_mut().for_each(|link| rename(&mut link.peer));
        }
        for agent in &mut self.agents {
            if let Agent::MayConnect { peer, .. } = agent {
                rename(peer);
            }
        }
        let records = records(&mut self.record, &mut self.late_write, &mut self.agents);
        records.flat_map(|record| &mut record.replicas).flat_map(|replica| &mut replica.attachment).for_each(rename);
    }
}

fn records<'a>(
    stored: &'a mut Record,
    late: &'a mut Option<Record>,
    agents: &'a mut [Agent; 2],
) -> impl Iterator<Item = &'a mut Record> {
    let held = agents.iter_mut().filter_map(|agent| match agent {
        Agent::HasRead { record, .. } | Agent::HasPlanned(Step::Write(record) | Step::Connect { record, .. }) => {
            Some(record)
        }
        _ => None,
    });
    [stored].into_iter().chain(late).chain(held)
}

fn written(step: Step) -> Option<Record> {
    match step {
        Step::Write(record) | Step::Connect { record, .. } => Some(record),
        _ => None,
    }
}
