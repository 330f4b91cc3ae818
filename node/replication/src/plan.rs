//! The next step of one node.

use crate::device::{Device, Disk, Link, LinkState, Local};
use crate::record::{Record, Replica, Side};

/// What affects only progress. Any values are safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hints {
    /// Whether the volume's pod is to run on this node.
    pub is_wanted: bool,
    /// Whether an attempt to connect has lasted too long.
    pub has_timed_out: bool,
}

/// One step. After it, or after its failure, the node reads the record again and plans anew.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Nothing is to be done until the record or the device changes.
    Wait(Status),
    /// Replace the record, unless it has changed since it was read.
    Write(Record),
    /// Create an empty image that is marked as inconsistent.
    CreateImage,
    /// Attach the image, with a new [`AttachmentId`](crate::AttachmentId).
    Attach,
    /// Declare the image up to date, and start a new data generation unless it is ahead.
    Lead,
    /// Declare the image outdated.
    Outdate,
    /// Write the record, and connect only if that is confirmed. The write counts as a change even if the record is the
    /// same, so that no earlier write of this node, with an unknown outcome, can still succeed.
    Connect {
        /// The record.
        record: Record,
        /// Whether this image is overwritten if the two have diverged.
        yields: bool,
    },
    /// Close the connection without telling the peer, so that a primary there suspends its writes.
    Disconnect,
    /// Become the primary and start the writers. Without `force`, DRBD refuses that unless the peer agrees or is incomplete.
    Promote {
        /// Whether the peer is ignored.
        force: bool,
    },
    /// Stop the writers in order, and give up the role.
    Demote,
    /// Complete the suspended writes. DRBD reports them as successful, whether or not the peer has them.
    Resume,
    /// Send SIGKILL to the writers, without waiting for them to exit.
    KillWriters,
    /// Detach the image.
    Detach,
    /// Unmount and remove the device.
    Remove,
}

/// Why a node waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Status {
    /// Both copies are current.
    Replicated,
    /// This copy is current, and the other one is absent or is catching up.
    Degraded,
    /// The other copy is current, and this one is not known to be.
    Behind,
    /// Either copy may have the latest data. Both nodes must be up, or an operator must choose one.
    InDoubt,
    /// The image is gone, and may have had the latest data.
    Lost,
}

/// Plans for the node that has the copy `side`. The record must have been read **before** `local` was observed.
#[must_use]
pub fn plan(side: Side, record: &Record, local: &Local, hints: Hints) -> Step {
    let device = match local {
        // Otherwise an outdated copy could pass for the only one.
        Local::Missing if record.holder == Some(side.other()) => return Step::CreateImage,
        Local::Missing => return Step::Wait(Status::Lost),
        Local::Down => return Step::Attach,
        Local::Up(device) => device,
    };
    let is_registered = record[side].attachment == Some(device.attachment);
    if device.disk == Disk::Detached || (device.is_primary && !(is_registered && record[side].is_trusted)) {
        return tear_down(device);
    }
    if device.link.is_some_and(|link| !is_registered || !is_allowed(side, record, link)) {
        return Step::Disconnect;
    }
    // A primary whose own disk fails would otherwise write to it.
    if record.holder == Some(side.other()) && device.disk == Disk::UpToDate {
        return Step::Outdate;
    }
    if !is_registered {
        let mut new = *record;
        new[side] = Replica { attachment: Some(device.attachment), is_trusted: record.holder == Some(side) };
        return Step::Write(new);
    }
    match record.holder {
        Some(holder) if holder == side => plan_holder(side, record, device, hints),
        Some(_) => Step::Wait(Status::Behind),
        None if record[side].is_trusted => plan_trusted(side, record, device, hints),
        None => plan_untrusted(side, record, device),
    }
}

fn is_allowed(side: Side, record: &Record, link: Link) -> bool {
    link.state != LinkState::Lost && record.holder.is_none() && record[side.other()].attachment == Some(link.peer)
}

/// Plans the removal of a device. The writers die first, so that none learns of a write that only this copy has.
#[must_use]
pub fn tear_down(device: &Device) -> Step {
    match device {
        Device { has_writers: true, .. } => Step::KillWriters,
        Device { link: Some(_), .. } => Step::Disconnect,
        Device { disk: Disk::Detached, is_suspended: true, .. } => Step::Resume,
        Device { disk: Disk::Detached, .. } => Step::Remove,
        _ => Step::Detach,
    }
}

fn plan_holder(side: Side, record: &Record, device: &Device, hints: Hints) -> Step {
    if device.is_suspended {
        return Step::Resume;
    }
    if device.disk != Disk::UpToDate || !device.is_ahead {
        return Step::Lead;
    }
    if let Some(step) = change_role(device, hints, true) {
        return step;
    }
    // Once connected, a write can succeed although this disk fails.
    let connect = Step::Connect { record: Record { holder: None, ..*record }, yields: false };
    if record[side.other()].attachment.is_some() { connect } else { Step::Wait(Status::Degraded) }
}

fn plan_trusted(side: Side, record: &Record, device: &Device, hints: Hints) -> Step {
    let mut new = *record;
    if device.disk != Disk::UpToDate {
        new[side].is_trusted = false;
        return Step::Write(new);
    }
    let Some(link) = device.link else { return claim(side, device) };
    let is_peer_trusted = record[side.other()].is_trusted;
    match link.state {
        LinkState::Connecting if !hints.has_timed_out => Step::Wait(Status::Degraded),
        LinkState::Connecting | LinkState::Lost | LinkState::Connected(Disk::Detached) => Step::Disconnect,
        LinkState::Connected(Disk::UpToDate) if !is_peer_trusted => {
            new[side.other()].is_trusted = true;
            Step::Write(new)
        }
        LinkState::Connected(_) => {
            let status = if is_peer_trusted { Status::Replicated } else { Status::Degraded };
            change_role(device, hints, false).unwrap_or(Step::Wait(status))
        }
    }
}

fn plan_untrusted(side: Side, record: &Record, device: &Device) -> Step {
    let peer = record[side.other()];
    let status = if peer.is_trusted { Status::Behind } else { Status::InDoubt };
    match (device.link, peer.attachment) {
        (None, Some(_)) => Step::Connect { record: *record, yields: record.source == Some(side.other()) },
        // DRBD has compared the two images, and this one is not the older one.
        (Some(Link { state: LinkState::Connected(Disk::Inconsistent | Disk::UpToDate), .. }), _)
            if device.disk == Disk::UpToDate && !peer.is_trusted =>
        {
            claim(side, device)
        }
        _ => Step::Wait(status),
    }
}

/// Makes this copy the only current one. The other must register again.
fn claim(side: Side, device: &Device) -> Step {
    let mut record = Record::held_by(side);
    record[side].attachment = Some(device.attachment);
    Step::Write(record)
}

fn change_role(device: &Device, hints: Hints, force: bool) -> Option<Step> {
    match hints.is_wanted {
        true if !device.has_writers => Some(Step::Promote { force }),
        false if device.is_primary => Some(Step::Demote),
        _ => None,
    }
}
