//! Parses `/proc/drbd`, where each line has the state of a device at one instant.

use corten_replication::{Disk, LinkState};

/// What the kernel says about a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct State {
    /// The state of its image.
    pub(crate) disk: Disk,
    /// Whether it can be written.
    pub(crate) is_primary: bool,
    /// Whether it holds back writes.
    pub(crate) is_suspended: bool,
    /// `None` if it does not try to connect. Only the transport knows whether `Connecting` follows a lost connection.
    pub(crate) link: Option<LinkState>,
}

impl State {
    /// Returns `None` if there is no such device. An unknown state is an error.
    pub(crate) fn parse(text: &str, minor: u32) -> Result<Option<Self>, String> {
        let prefix = format!("{minor}: cs:");
        let Some(line) = text.lines().find_map(|line| line.trim_start().strip_prefix(&prefix)) else { return Ok(None) };
        parse_line(line).map(Some).ok_or_else(|| format!("DRBD has the unknown state {line:?}"))
    }
}

/// Returns a sum of the requests that a device's disk has completed; `None` if it has none to complete.
pub(crate) fn pending_progress(text: &str, minor: u32) -> Option<u64> {
    let counter = |name| counter(text, minor, name);
    counter("lo:").filter(|pending| *pending > 0).and(["dw:", "dr:", "al:", "bm:"].into_iter().map(counter).sum())
}

/// Whether a device has more requests than its disk and its peer have to complete.
pub(crate) fn has_idle_request(text: &str, minor: u32) -> bool {
    let [all, disk, peer] = ["ap:", "lo:", "pe:"].map(|name| counter(text, minor, name).unwrap_or_default());
    all > disk + peer
}

fn counter(text: &str, minor: u32, name: &str) -> Option<u64> {
    let prefix = format!("{minor}: cs:");
    let counters = text.lines().skip_while(|line| !line.trim_start().starts_with(&prefix)).nth(1)?;
    counters.split_whitespace().find_map(|word| word.strip_prefix(name)?.parse().ok())
}

fn parse_line(line: &str) -> Option<State> {
    let fields = Vec::from_iter(line.split_whitespace());
    let (connection, roles, disks, flags) = match fields[..] {
        ["Unconfigured"] => {
            return Some(State { disk: Disk::Detached, is_primary: false, is_suspended: false, link: None });
        }
        // The protocol is blank without a connection.
        [connection, roles, disks, .., flags] => (connection, roles, disks, flags),
        _ => return None,
    };
    let (own, peer) = disks.strip_prefix("ds:")?.split_once('/')?;
    let link = match connection {
        "StandAlone" => None,
        "Connected" | "SyncSource" | "SyncTarget" | "PausedSyncS" | "PausedSyncT" | "VerifyS" | "VerifyT" => {
            Some(LinkState::Connected(disk(peer)?))
        }
        _ => Some(LinkState::Connecting),
    };
    Some(State {
        disk: disk(own)?,
        is_primary: roles.starts_with("ro:Primary"),
        is_suspended: flags.starts_with('s'),
        link,
    })
}

fn disk(name: &str) -> Option<Disk> {
    Some(match name {
        "Diskless" | "Failed" => Disk::Detached,
        "Inconsistent" => Disk::Inconsistent,
        "Consistent" | "Outdated" => Disk::Consistent,
        "UpToDate" => Disk::UpToDate,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_finished_handshake_is_a_connection() {
        let text = "version: 8.4.11 (api:1/proto:86-101)
 0: cs:SyncSource ro:Primary/Secondary ds:UpToDate/Inconsistent C r-----
    ns:0 nr:0 dw:0 dr:0 al:8 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:f oos:0
 1: cs:WFBitMapT ro:Secondary/Primary ds:Outdated/UpToDate C r-----
 2: cs:Connected ro:Secondary/Primary ds:Attaching/UpToDate C r-----
10: cs:StandAlone ro:Primary/Unknown ds:Diskless/DUnknown   s-----";
        let parse = |minor| State::parse(text, minor).map(|state| state.map(|it| (it.disk, it.link, it.is_suspended)));
        assert_eq!(parse(0), Ok(Some((Disk::UpToDate, Some(LinkState::Connected(Disk::Inconsistent)), false))));
        assert_eq!(parse(1), Ok(Some((Disk::Consistent, Some(LinkState::Connecting), false))));
        assert_eq!(parse(10), Ok(Some((Disk::Detached, None, true))));
        assert_eq!(parse(3), Ok(None));
        assert!(parse(2).is_err());
    }

    #[test]
    fn a_request_waits_for_the_disk_for_the_peer_or_for_nothing() {
        let text = " 0: cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r-----
    ns:4 nr:0 dw:40 dr:300 al:2 bm:0 lo:0 pe:1 ua:0 ap:1 ep:1 wo:f oos:0
 1: cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r-----
    ns:4 nr:0 dw:40 dr:300 al:2 bm:0 lo:3 pe:0 ua:0 ap:3 ep:1 wo:f oos:0";
        assert_eq!([0, 1, 2].map(|minor| pending_progress(text, minor)), [None, Some(342), None]);
        assert_eq!([0, 1, 2].map(|minor| has_idle_request(text, minor)), [false; 3]);
        assert!(has_idle_request(&text.replace("lo:3", "lo:2"), 1));
    }
}
