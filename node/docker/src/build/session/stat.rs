//! The packets of BuildKit's file transfer, and its file modes, which are Go's.
//!
//! The sender lists all entries in STAT packets, parents first, and ends the list with an empty one. The receiver asks
//! for a file's content with a REQ that has the entry's index. DATA packets carry the content, and an empty one ends it.
//! Finally the receiver sends FIN, and the sender answers with FIN.

pub(super) use bollard_buildkit_proto::fsutil::types::packet::PacketType;
pub(super) use bollard_buildkit_proto::fsutil::types::{Packet, Stat};
use rustix::fs::FileType;

const DEVICE: u32 = 1 << 26;
/// Character devices come before block devices, whose bit they include.
const TYPES: [(u32, FileType); 6] = [
    (1 << 31, FileType::Directory),
    (1 << 27, FileType::Symlink),
    (1 << 25, FileType::Fifo),
    (1 << 24, FileType::Socket),
    (DEVICE | 1 << 21, FileType::CharacterDevice),
    (DEVICE, FileType::BlockDevice),
];
/// Set-user-ID, set-group-ID and sticky, in Go and in Linux.
const SPECIAL_BITS: [(u32, u32); 3] = [(1 << 23, 0o4000), (1 << 22, 0o2000), (1 << 20, 0o1000)];

pub(super) fn packet(kind: PacketType, id: u32) -> Packet {
    Packet { r#type: kind.into(), id, ..Packet::default() }
}

/// Converts Go's mode to `st_mode`.
pub(super) fn linux_mode(go: u32) -> u32 {
    let kind = TYPES.iter().find(|(bits, _)| go & bits == *bits).map_or(FileType::RegularFile, |(_, kind)| *kind);
    let special = SPECIAL_BITS.iter().filter(|(bit, _)| go & bit != 0).map(|(_, bit)| bit);
    kind.as_raw_mode() | special.sum::<u32>() | (go & 0o777)
}

/// Converts `st_mode` to Go's mode.
pub(crate) fn go_mode(linux: u32) -> u32 {
    let kind = TYPES.iter().find(|(_, kind)| *kind == FileType::from_raw_mode(linux)).map_or(0, |(bits, _)| *bits);
    let special = SPECIAL_BITS.iter().filter(|(_, bit)| linux & bit != 0).map(|(bit, _)| bit);
    kind | special.sum::<u32>() | (linux & 0o777)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_convert_both_ways() {
        for (go, linux) in [
            (0o644, 0o100_644),
            (0x8010_01ff, 0o041_777),
            (0x0800_01ff, 0o120_777),
            (0x00c0_01ed, 0o106_755),
            (0x0420_01b6, 0o020_666),
            (0x0400_01b6, 0o060_666),
        ] {
            assert_eq!((linux_mode(go), go_mode(linux)), (linux, go));
        }
    }
}
