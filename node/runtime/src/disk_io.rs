//! Block I/O counters of cgroups and of the host.
//!
//! Formats: Documentation/admin-guide/cgroup-v2.rst, cgroup-v1/blkio-controller.rst and iostats.rst of Linux.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use corten_spec::DiskIo;

/// Unit of /proc/diskstats, whatever the device's sector size.
const SECTOR: u64 = 512;
const V1_BYTES: &str = "blkio.throttle.io_service_bytes_recursive";
const V1_OPERATIONS: &str = "blkio.throttle.io_serviced_recursive";

/// Returns the I/O of the host's physical disks.
pub(crate) fn of_host() -> Vec<DiskIo> {
    let all = parse_diskstats(&fs::read_to_string("/proc/diskstats").unwrap_or_default());
    all.into_iter().map(identify).filter(|disk| disk.is_physical).collect()
}

/// Returns the I/O of a v2 cgroup; `None` without the `io` controller.
pub(crate) fn of_v2_cgroup(dir: &Path) -> Option<Vec<DiskIo>> {
    Some(parse_v2(&fs::read_to_string(dir.join("io.stat")).ok()?).into_iter().map(identify).collect())
}

/// Returns the I/O of a v1 cgroup; `None` if the kernel counts none. Recent kernels count only the I/O of devices for
/// which some cgroup has a limit.
pub(crate) fn of_v1_cgroup(mount: &Path, path: &Path) -> Option<Vec<DiskIo>> {
    fs::read_to_string(mount.join(V1_BYTES)).ok().filter(|root| root.contains(':'))?;
    let read = |file: &str| fs::read_to_string(mount.join(path).join(file)).ok();
    Some(parse_v1(&read(V1_BYTES)?, &read(V1_OPERATIONS)?).into_iter().map(identify).collect())
}

/// Replaces the `MAJOR:MINOR` that the parsers put in `device` with the device's path, if it still exists.
fn identify(disk: DiskIo) -> DiskIo {
    let link = Path::new("/sys/dev/block").join(&disk.device);
    let target = fs::read_link(&link).unwrap_or_default();
    let device = target.file_name().map_or(disk.device, |name| format!("/dev/{}", name.display()));
    // Partitions and virtual devices have no `device` link.
    DiskIo { device, is_physical: link.join("device").exists(), ..disk }
}

fn is_used(disk: &DiskIo) -> bool {
    disk.reads > 0 || disk.writes > 0
}

fn parse_diskstats(text: &str) -> Vec<DiskIo> {
    let disk = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let number = |at: usize| fields.get(at)?.parse::<u64>().ok();
        Some(DiskIo {
            device: format!("{}:{}", number(0)?, number(1)?),
            is_physical: false,
            reads: number(3)?,
            read_bytes: number(5)?.saturating_mul(SECTOR),
            writes: number(7)?,
            written_bytes: number(9)?.saturating_mul(SECTOR),
        })
    };
    text.lines().filter_map(disk).filter(is_used).collect()
}

fn parse_v2(text: &str) -> Vec<DiskIo> {
    let disk = |line: &str| {
        let number = |key: &str| line.split(' ').find_map(|field| field.strip_prefix(key)?.parse().ok());
        Some(DiskIo {
            device: line.split(' ').next()?.to_owned(),
            is_physical: false,
            reads: number("rios=")?,
            read_bytes: number("rbytes=")?,
            writes: number("wios=")?,
            written_bytes: number("wbytes=")?,
        })
    };
    text.lines().filter_map(disk).filter(is_used).collect()
}

fn parse_v1(bytes: &str, operations: &str) -> Vec<DiskIo> {
    let mut disks: BTreeMap<&str, DiskIo> = BTreeMap::new();
    for (text, is_bytes) in [(bytes, true), (operations, false)] {
        for line in text.lines() {
            let [device, direction, value] = line.split(' ').collect::<Vec<_>>()[..] else { continue };
            let disk = disks.entry(device).or_insert_with(|| DiskIo { device: device.to_owned(), ..DiskIo::default() });
            let counter = match (direction, is_bytes) {
                ("Read", true) => &mut disk.read_bytes,
                ("Write", true) => &mut disk.written_bytes,
                ("Read", false) => &mut disk.reads,
                ("Write", false) => &mut disk.writes,
                _ => continue,
            };
            *counter = value.parse().unwrap_or(0);
        }
    }
    disks.into_values().filter(is_used).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_formats_give_the_same_counters_and_omit_unused_devices() {
        let device = "8:0".to_owned();
        let expected =
            [DiskIo { device, is_physical: false, reads: 1, writes: 2, read_bytes: 1536, written_bytes: 2048 }];
        assert_eq!(parse_diskstats("   7   0 loop0 0 0 0 0 0 0 0 0\n   8   0 sda 1 9 3 9 2 9 4 9 0 9 9\n"), expected);
        assert_eq!(parse_v2("7:0 \n8:0 rbytes=1536 wbytes=2048 rios=1 wios=2 dbytes=9 dios=9\n"), expected);
        let bytes = "7:0 Read 0\n8:0 Read 1536\n8:0 Write 2048\n8:0 Total 3584\nTotal 3584\n";
        assert_eq!(parse_v1(bytes, "8:0 Read 1\n8:0 Write 2\n8:0 Sync 3\nTotal 3\n"), expected);
    }
}
