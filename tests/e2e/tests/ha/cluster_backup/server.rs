//! Volumes on file systems with reflinks. These tests use loop devices, and so run only in the virtual machine.

use super::faults::BUSY_FILE;
use super::*;

const MOUNT: &str = "truncate -s 512M \"$1\"; mkfs.$0 -q \"$1\"; mount --mkdir -o loop \"$1\" \"$2\"";
const FILL: &str = "sync -f \"$0\"; fallocate -l $(($(df --output=avail -k \"$0\" | tail -1) - 65536))K \"$0/.filler\"";

fn a_busy_file_needs_no_free_space(file_system: &str) {
    let Some(_) = Sandbox::tool("CORTEN_VM") else { return };
    check(1, 1, |lan, repository| {
        let host = lan.server();
        let volumes = host.data_dir().join("agent/volumes");
        Program::new(["sh", "-ec", MOUNT, file_system]).args([&host.dir().join("disk"), &volumes]).run()?;
        start_counter(host, "node-1", &json!({}), &json!({}))?;
        sh(host, NAMESPACE, BUSY_FILE)?;
        Program::new(["sh", "-ec", FILL]).args([&volumes]).run()?;

        let before = count(host)?;
        let output = repository.backup(host, "create").run()?;
        let saved = before..=count(host)?;
        ensure!(output.contains("paused for"), "{output}");

        let target = lan.outside.dir().join("restic");
        repository.restic("restore latest:/volumes/demo --target").args([&target]).run()?;
        let [a, b] = ["a", "b"].map(|name| {
            fs::read_to_string(target.join(format!("{name}-counter-0/count"))).unwrap().trim().parse::<u64>().unwrap()
        });
        ensure!(saved.contains(&b) && (b..=b + 1).contains(&a), "{a} and {b} are not one state in {saved:?}");
        // Only its first block is being written.
        let files = [target.join("a-counter-0/large"), volume_dir(host, host, "a")?.join("large")];
        Program::new(["cmp", "--ignore-initial=512"]).args(files).run().map(drop)
    });
}

#[test]
fn a_busy_file_needs_no_free_space_on_xfs() {
    a_busy_file_needs_no_free_space("xfs");
}

#[test]
fn a_busy_file_needs_no_free_space_on_btrfs() {
    a_busy_file_needs_no_free_space("btrfs");
}
