//! Two machines with DRBD 8.4, protocol C, `fencing resource-and-stonith` and `on-no-data-accessible suspend-io`.
//!
//! Data is one bit: whether an image has every acknowledged write. Each machine has its own view of the connection.

use corten_replication::{AttachmentId, Device, Disk, Link, LinkState, Local, Side};

/// What survives a reboot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Image {
    pub(crate) is_current: bool,
    pub(crate) is_complete: bool,
    pub(crate) is_ahead: bool,
    /// It was the primary's when it was lost, so it may have writes that the peer did not get.
    pub(crate) has_crashed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Kernel {
    pub(crate) attachment: AttachmentId,
    pub(crate) disk: Disk,
    pub(crate) is_primary: bool,
    pub(crate) is_suspended: bool,
    pub(crate) has_writers: bool,
    pub(crate) link: Option<Link>,
    /// `--discard-my-data`, which lasts for one handshake.
    pub(crate) yields: bool,
    /// Whether the peer was inconsistent when the connection ended.
    pub(crate) is_peer_incomplete: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Machine {
    pub(crate) image: Option<Image>,
    pub(crate) kernel: Option<Kernel>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Pair {
    pub(crate) machines: [Machine; 2],
    /// Whether the connection carries data. Its ends may not have noticed that it does not.
    pub(crate) is_wired: bool,
    /// Whether the transport lacks its guard against DRBD's own reconnections.
    pub(crate) reconnects: bool,
    /// Set when an acknowledged write is overwritten, or a write is acknowledged on top of outdated data.
    pub(crate) has_lost_data: bool,
}

impl Kernel {
    fn peer_disk(&self) -> Option<Disk> {
        let LinkState::Connected(disk) = self.link?.state else { return None };
        Some(disk)
    }
}

impl Pair {
    pub(crate) fn observe(&self, side: Side) -> Local {
        let Machine { image, kernel } = self.machines[side as usize];
        let Some(image) = image else { return Local::Missing };
        kernel.map_or(
            Local::Down,
            |Kernel { attachment, disk, is_primary, is_suspended, has_writers, link, .. }| {
                Local::Up(Device {
                    attachment,
                    disk,
                    is_ahead: image.is_ahead,
                    is_primary,
                    is_suspended,
                    has_writers,
                    link,
                })
            },
        )
    }

    pub(crate) fn kernel(&self, side: Side) -> Option<Kernel> {
        self.machines[side as usize].kernel
    }

    pub(crate) fn image(&self, side: Side) -> Image {
        self.machines[side as usize].image.unwrap_or_default()
    }

    /// Changes a device, if it exists.
    pub(crate) fn change(&mut self, side: Side, change: impl FnOnce(&mut Kernel)) {
        self.machines[side as usize].kernel.as_mut().map(change);
    }

    /// Changes an image, if it is attached.
    fn change_image(&mut self, side: Side, change: impl FnOnce(&mut Image)) {
        if self.disk(side) != Disk::Detached {
            self.machines[side as usize].image.as_mut().map(change);
        }
    }

    fn disk(&self, side: Side) -> Disk {
        self.kernel(side).map_or(Disk::Detached, |kernel| kernel.disk)
    }

    fn set_peer_disk(&mut self, side: Side, disk: Disk) {
        self.change(side, |kernel| kernel.link.iter_mut().for_each(|link| link.state = LinkState::Connected(disk)));
    }

    /// DRBD's metadata may call an outdated image up to date, if its last update failed.
    pub(crate) fn attach(&mut self, side: Side, attachment: AttachmentId) {
        let disk = match self.image(side) {
            Image { is_complete: false, .. } => Disk::Inconsistent,
            Image { is_ahead: true, .. } => Disk::UpToDate,
            _ => Disk::Consistent,
        };
        let machine = &mut self.machines[side as usize];
        machine.kernel = machine.image.map(|_| Kernel {
            attachment,
            disk,
            is_primary: false,
            is_suspended: false,
            has_writers: false,
            link: None,
            yields: false,
            is_peer_incomplete: false,
        });
    }

    pub(crate) fn lead(&mut self, side: Side) {
        if self.disk(side) != Disk::Detached {
            self.change(side, |kernel| kernel.disk = Disk::UpToDate);
            self.change_image(side, |image| (image.is_complete, image.is_ahead) = (true, true));
        }
    }

    pub(crate) fn outdate(&mut self, side: Side) {
        if self.disk(side) == Disk::UpToDate {
            self.change(side, |kernel| kernel.disk = Disk::Consistent);
        }
    }

    pub(crate) fn connect(&mut self, side: Side, peer: AttachmentId, yields: bool) {
        self.change(side, |kernel| {
            kernel.link = Some(Link { peer, state: LinkState::Connecting });
            kernel.yields = yields;
        });
    }

    /// A primary goes on if its peer has no disk, because the driver then turns fencing off.
    pub(crate) fn disconnect(&mut self, side: Side) {
        let is_alone = |kernel: &Kernel| kernel.peer_disk() == Some(Disk::Detached) && kernel.disk != Disk::Detached;
        let unfenced = self.kernel(side).filter(is_alone);
        self.notice_loss(side);
        unfenced.inspect(|before| self.change(side, |kernel| kernel.is_suspended = before.is_suspended));
        self.change(side, |kernel| (kernel.link, kernel.yields) = (None, false));
    }

    /// A primary goes on only if its peer was known to be inconsistent.
    pub(crate) fn notice_loss(&mut self, side: Side) {
        let Some(peer_disk) = self.kernel(side).and_then(|kernel| kernel.peer_disk()) else { return };
        self.is_wired = false;
        let state = if self.reconnects { LinkState::Connecting } else { LinkState::Lost };
        self.change(side, |kernel| {
            kernel.link.iter_mut().for_each(|link| link.state = state);
            kernel.is_peer_incomplete = peer_disk == Disk::Inconsistent;
            kernel.is_suspended |= kernel.is_primary && !kernel.is_peer_incomplete;
        });
    }

    pub(crate) fn has_unnoticed_loss(&self, side: Side) -> bool {
        !self.is_wired && self.kernel(side).is_some_and(|kernel| kernel.peer_disk().is_some())
    }

    pub(crate) fn promote(&mut self, side: Side, force: bool) {
        let Some(kernel) = self.kernel(side).filter(|kernel| kernel.disk == Disk::UpToDate) else { return };
        let is_allowed = match kernel.peer_disk() {
            _ if kernel.is_primary => return self.change(side, |kernel| kernel.has_writers = true),
            Some(_) => self.is_wired && self.kernel(side.other()).is_some_and(|peer| !peer.is_primary),
            None => force || kernel.is_peer_incomplete,
        };
        if is_allowed {
            self.change(side, |kernel| (kernel.is_primary, kernel.has_writers) = (true, true));
            let is_alone = kernel.peer_disk().is_none_or(|disk| disk == Disk::Detached);
            self.change_image(side, |image| image.is_ahead |= is_alone);
        }
    }

    pub(crate) fn demote(&mut self, side: Side) {
        if self.kernel(side).is_some_and(|kernel| !kernel.is_suspended) {
            self.change(side, |kernel| (kernel.is_primary, kernel.has_writers) = (false, false));
        }
    }

    /// A write that was waiting for the peer is reported as successful, even if the disk has been detached since.
    pub(crate) fn resume(&mut self, side: Side) {
        let Some(kernel) = self.kernel(side).filter(|kernel| kernel.is_suspended) else { return };
        self.change(side, |kernel| kernel.is_suspended = false);
        self.change_image(side, |image| image.is_ahead = true);
        if kernel.has_writers {
            self.acknowledge([side == Side::A, side == Side::B]);
        }
    }

    /// The image is neither changed nor marked. A connected peer starts a new generation if either is the primary.
    pub(crate) fn fail_disk(&mut self, side: Side) {
        let Some(kernel) = self.kernel(side) else { return };
        self.change_image(side, |image| image.has_crashed |= kernel.is_primary);
        self.change(side, |kernel| kernel.disk = Disk::Detached);
        if let Some(peer) = self.kernel(side.other()).filter(|_| self.is_wired) {
            self.set_peer_disk(side.other(), Disk::Detached);
            let is_used = (kernel.is_primary || peer.is_primary) && peer.disk == Disk::UpToDate;
            self.change_image(side.other(), |image| image.is_ahead |= is_used);
        }
    }

    pub(crate) fn power_off(&mut self, side: Side) {
        let Some(kernel) = self.kernel(side) else { return };
        self.change_image(side, |image| image.has_crashed |= kernel.is_primary);
        self.is_wired = false;
        self.machines[side as usize].kernel = None;
    }

    /// Returns which images an acknowledged write of this machine would reach; none if it cannot write.
    pub(crate) fn write_targets(&self, side: Side) -> [bool; 2] {
        let Some(kernel) = self.kernel(side).filter(|kernel| kernel.has_writers && !kernel.is_suspended) else {
            return [false; 2];
        };
        let is_replicated = kernel.peer_disk().is_some_and(|disk| disk != Disk::Detached);
        let has_data = kernel.disk == Disk::UpToDate || kernel.peer_disk() == Some(Disk::UpToDate);
        if !has_data || (is_replicated && !self.is_wired) {
            return [false; 2];
        }
        [Side::A, Side::B].map(|target| (target == side || is_replicated) && self.disk(target) == Disk::UpToDate)
    }

    pub(crate) fn acknowledge(&mut self, targets: [bool; 2]) {
        for side in [Side::A, Side::B] {
            match &mut self.machines[side as usize].image {
                Some(image) if targets[side as usize] => self.has_lost_data |= !image.is_current,
                Some(image) => image.is_current = false,
                None => {}
            }
        }
    }

    /// Connects the two if each seeks the other. Returns whether they did.
    pub(crate) fn handshake(&mut self) -> bool {
        let (Some(a), Some(b)) = (self.kernel(Side::A), self.kernel(Side::B)) else { return false };
        let seeks =
            |own: Kernel, peer: Kernel| own.link == Some(Link { peer: peer.attachment, state: LinkState::Connecting });
        if !seeks(a, b) || !seeks(b, a) {
            return false;
        }
        let has_disks = a.disk != Disk::Detached && b.disk != Disk::Detached;
        let source = if has_disks { self.choose_source() } else { Ok(None) };
        let Some(source) = source.ok().filter(|_| !(a.is_primary && b.is_primary)) else {
            [Side::A, Side::B].into_iter().for_each(|side| self.disconnect(side));
            return true;
        };
        for side in [Side::A, Side::B].into_iter().filter(|_| has_disks) {
            if source == Some(side.other()) {
                self.has_lost_data |= self.image(side).is_current && !self.image(side.other()).is_current;
                self.change_image(side, |image| *image = Image::default());
                self.change_image(side.other(), |image| image.is_ahead = true);
            }
            let disk = if self.image(side).is_complete { Disk::UpToDate } else { Disk::Inconsistent };
            self.change(side, |kernel| kernel.disk = disk);
        }
        self.is_wired = true;
        for side in [Side::A, Side::B] {
            self.set_peer_disk(side, self.disk(side.other()));
            let is_primary_alone = a.is_primary || b.is_primary;
            self.change_image(side, |image| image.is_ahead |= is_primary_alone && !has_disks && image.is_complete);
            self.change(side, |kernel| {
                (kernel.is_suspended, kernel.yields, kernel.is_peer_incomplete) = (false, false, false);
            });
        }
        true
    }

    /// Compares the images as DRBD does, without knowing which is current. Fails if it refuses the connection.
    fn choose_source(&self) -> Result<Option<Side>, ()> {
        let only =
            |has: &dyn Fn(Side) -> bool| [Side::A, Side::B].into_iter().find(|side| has(*side) && !has(side.other()));
        let source = match [Side::A, Side::B].map(|side| self.image(side).is_ahead) {
            [true, true] => Some(only(&|side| self.kernel(side).is_some_and(|kernel| !kernel.yields)).ok_or(())?),
            _ => (only(&|side| self.image(side).is_ahead))
                .or_else(|| only(&|side| self.image(side).is_complete))
                .or_else(|| only(&|side| self.image(side).has_crashed)),
        };
        let is_possible =
            |side: Side| self.image(side).is_complete && self.kernel(side.other()).is_some_and(|it| !it.is_primary);
        if source.is_none_or(is_possible) { Ok(source) } else { Err(()) }
    }

    /// Takes the next step of a resynchronization from this side: the target finishes, and then the source learns of it.
    pub(crate) fn resynchronize(&mut self, source: Side) -> bool {
        let target = source.other();
        let is_running = self.kernel(source).is_some_and(|kernel| kernel.peer_disk() == Some(Disk::Inconsistent));
        if !is_running || !self.is_wired || self.disk(source) != Disk::UpToDate {
            return false;
        }
        if self.disk(target) == Disk::Inconsistent {
            let is_current = self.image(source).is_current;
            self.change_image(target, |image| (image.is_complete, image.is_current) = (true, is_current));
            self.change(target, |kernel| kernel.disk = Disk::UpToDate);
        } else {
            self.set_peer_disk(source, Disk::UpToDate);
            self.change_image(source, |image| (image.is_ahead, image.has_crashed) = (false, false));
        }
        true
    }
}
