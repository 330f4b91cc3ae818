//! Machine info, read once at agent startup.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use corten_api::quantity::Quantity;
use corten_node_settings::CpuSet;

/// Hardware and OS information that the node publishes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    /// Logical processors that this process may use.
    pub cpus: i64,
    /// The same CPUs with their topology; empty if unknown.
    pub processors: Vec<Processor>,
    /// Bytes of memory.
    pub memory: i64,
    /// Bytes of memory in huge pages, by page size such as `2Mi`.
    pub huge_pages: BTreeMap<String, i64>,
    /// Maximum number of processes and threads; 0 if unknown.
    pub processes: i64,
    /// Bytes of the file system that holds the agent's data.
    pub storage: i64,
    /// `/etc/machine-id`.
    pub machine_id: String,
    /// SMBIOS UUID; the machine id where there is none.
    pub system_uuid: String,
    /// Changes with every boot.
    pub boot_id: String,
    /// Such as `6.18.0`.
    pub kernel: String,
    /// Whether AppArmor is enabled in the kernel.
    pub app_armor: bool,
    /// Whether the host uses the unified cgroup v2 hierarchy.
    pub unified_cgroups: bool,
    /// Such as `Debian GNU/Linux 12 (bookworm)`.
    pub os_image: String,
}

/// A logical processor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Processor {
    /// CPU ID.
    pub id: u32,
    /// ID of its physical core within the socket.
    pub core: u32,
    /// The socket.
    pub socket: u32,
}

/// Returns the CPUs that this process may use.
fn processors(status: &str) -> Vec<Processor> {
    let allowed = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    let allowed: CpuSet = allowed.and_then(|list| list.parse().ok()).unwrap_or_default();
    let topology = |id: u32| {
        let read = |file: &str| fs::read_to_string(format!("/sys/devices/system/cpu/cpu{id}/topology/{file}")).ok();
        let number = |file: &str| read(file).and_then(|text| text.trim().parse().ok());
        // Without topology information, each CPU counts as a core.
        Processor { id, core: number("core_id").unwrap_or(id), socket: number("physical_package_id").unwrap_or(0) }
    };
    allowed.0.into_iter().map(topology).collect()
}

impl Machine {
    /// Inspects the machine. Values that cannot be read stay empty.
    pub fn detect(data_dir: &Path) -> Self {
        let line = |path: &str| fs::read_to_string(path).map(|text| text.trim().to_owned()).unwrap_or_default();
        let machine_id = line("/etc/machine-id");
        let system_uuid = Some(line("/sys/class/dmi/id/product_uuid")).filter(|uuid| !uuid.is_empty());
        Self {
            cpus: std::thread::available_parallelism().map_or(1, |cpus| i64::try_from(cpus.get()).unwrap_or(1)),
            processors: processors(&line("/proc/self/status")),
            memory: total_memory(&line("/proc/meminfo")),
            huge_pages: huge_pages(Path::new("/sys/kernel/mm/hugepages")),
            processes: ["pid_max", "threads-max"]
                .iter()
                .filter_map(|name| line(&format!("/proc/sys/kernel/{name}")).parse().ok())
                .min()
                .unwrap_or(0),
            storage: size_of_disk(data_dir),
            system_uuid: system_uuid.unwrap_or_else(|| machine_id.clone()),
            machine_id,
            boot_id: line("/proc/sys/kernel/random/boot_id"),
            kernel: rustix::system::uname().release().to_string_lossy().into_owned(),
            app_armor: line("/sys/module/apparmor/parameters/enabled").starts_with('Y'),
            unified_cgroups: Path::new("/sys/fs/cgroup/cgroup.controllers").exists(),
            os_image: pretty_name(&line("/etc/os-release")),
        }
    }
}

/// Returns the size in bytes of the file system that holds a directory, which need not exist yet.
fn size_of_disk(dir: &Path) -> i64 {
    let stat = dir.ancestors().find_map(|ancestor| rustix::fs::statvfs(ancestor).ok());
    stat.map_or(0, |stat| i64::try_from(stat.f_blocks.saturating_mul(stat.f_frsize)).unwrap_or(i64::MAX))
}

/// `MemTotal` of `/proc/meminfo`, in bytes.
fn total_memory(meminfo: &str) -> i64 {
    let kib =
        meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix("kB")?.trim().parse().ok());
    kib.map_or(0, |kib: i64| kib * 1024)
}

/// Returns the bytes in huge pages by page size, from `hugepages-2048kB/nr_hugepages` and the like.
fn huge_pages(dir: &Path) -> BTreeMap<String, i64> {
    let parse = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let kib: i64 = name.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse().ok()?;
        let count: i64 = fs::read_to_string(entry.path().join("nr_hugepages")).ok()?.trim().parse().ok()?;
        Some((Quantity::from_bytes(kib * 1024).to_string(), count * kib * 1024))
    };
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(parse).collect()
}

/// `PRETTY_NAME` of `/etc/os-release`.
fn pretty_name(os_release: &str) -> String {
    let value = os_release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    value.map_or_else(|| "Linux".to_owned(), |value| value.trim_matches('"').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_files_are_parsed() {
        assert_eq!(total_memory("MemFree: 3 kB\nMemTotal:       24 kB"), 24 * 1024);
        assert_eq!(pretty_name("ID=debian\nPRETTY_NAME=\"Debian GNU/Linux 12\""), "Debian GNU/Linux 12");
        let machine = Machine::detect(Path::new("/a/directory/that/is/made/later"));
        assert!(!machine.processors.is_empty(), "{machine:?}");
        assert!(machine.cpus > 0 && machine.memory > 0 && machine.storage > 0, "{machine:?}");
        assert!(machine.processes > 0, "{machine:?}");
    }

    #[test]
    fn huge_pages_are_counted_by_their_size() {
        let dir = tempfile::tempdir().expect("a directory");
        for (size, count) in [("2048kB", "3\n"), ("1048576kB", "0\n")] {
            let dir = dir.path().join(format!("hugepages-{size}"));
            fs::create_dir(&dir).expect("created");
            fs::write(dir.join("nr_hugepages"), count).expect("written");
        }
        let expected = [("1Gi", 0), ("2Mi", 6 << 20)].map(|(size, bytes)| (size.to_owned(), bytes));
        assert_eq!(huge_pages(dir.path()), BTreeMap::from(expected));
        assert!(huge_pages(&dir.path().join("nothing")).is_empty());
    }
}
