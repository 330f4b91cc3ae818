//! What a node observes of its copy.

use crate::record::AttachmentId;

/// A node's copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Local {
    /// There is no image.
    Missing,
    /// The image has no DRBD device.
    Down,
    /// The image has this device.
    Up(Device),
}

/// The state of a DRBD device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Device {
    /// Chosen when the image was attached.
    pub attachment: AttachmentId,
    /// The state of its image.
    pub disk: Disk,
    /// Whether its data generation is later than the one that it last shared with its peer.
    pub is_ahead: bool,
    /// Whether it has the role in which it can be written.
    pub is_primary: bool,
    /// Whether it holds back writes, because it has lost its peer.
    pub is_suspended: bool,
    /// Whether a process that has not been killed uses it.
    pub has_writers: bool,
    /// `None` if it neither has a connection nor tries to make one.
    pub link: Option<Link>,
}

/// The state of an image, as DRBD reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Disk {
    /// It has failed, or was detached.
    Detached,
    /// It is the target of a resynchronization that has not finished.
    Inconsistent,
    /// It is whole, and may be outdated.
    Consistent,
    /// DRBD takes it to be current. That alone proves nothing.
    UpToDate,
}

/// A connection, or the attempt to make one.
///
/// In each attempt, the transport must admit one connection, between these two attachments. If DRBD could reconnect by itself, a copy could
/// look up to date although its primary had gone on without it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Link {
    /// The attachment at the other end.
    pub peer: AttachmentId,
    /// Its progress.
    pub state: LinkState,
}

/// The progress of a [`Link`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LinkState {
    /// The peer has not responded yet.
    Connecting,
    /// With the state of the peer's image.
    Connected(Disk),
    /// The connection has ended.
    Lost,
}
