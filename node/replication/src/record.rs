//! What the store says about the two copies of a volume. It changes only by compare-and-swap.

use std::ops::{Index, IndexMut};

/// One of a volume's two copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Side {
    /// The first copy.
    A,
    /// The second copy.
    B,
}

impl Side {
    /// Returns the other copy.
    #[must_use]
    pub fn other(self) -> Self {
        match self {
            Self::A => Self::B,
            Self::B => Self::A,
        }
    }
}

/// Identifies one attachment of an image to DRBD. It survives a restart of corten, but no reboot and no failure of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AttachmentId(pub u64);

/// The state of a volume in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Record {
    /// Set while one copy is the only current one, and is not connected. Its image then has every acknowledged write,
    /// also after a reboot.
    pub holder: Option<Side>,
    /// The copy that was last known to be current on its own. The other one yields to it if they have diverged.
    pub source: Option<Side>,
    /// Indexed by [`Side`].
    pub replicas: [Replica; 2],
}

/// One copy in the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Replica {
    /// The attachment that may connect.
    pub attachment: Option<AttachmentId>,
    /// Whether that attachment has every acknowledged write for as long as its disk stays up to date.
    pub is_trusted: bool,
}

impl Record {
    /// Returns the record of a volume whose only current copy is this one: a new volume, or an operator's choice.
    #[must_use]
    pub fn held_by(side: Side) -> Self {
        let mut record = Self { holder: Some(side), source: Some(side), ..Self::unknown() };
        record[side].is_trusted = true;
        record
    }

    /// Returns the record that replaces one from a snapshot of the store, since that may be outdated.
    #[must_use]
    pub fn unknown() -> Self {
        Self { holder: None, source: None, replicas: Default::default() }
    }
}

impl Index<Side> for Record {
    type Output = Replica;

    fn index(&self, side: Side) -> &Replica {
        &self.replicas[side as usize]
    }
}

impl IndexMut<Side> for Record {
    fn index_mut(&mut self, side: Side) -> &mut Replica {
        &mut self.replicas[side as usize]
    }
}
