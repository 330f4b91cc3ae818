//! Tests with requirements that a machine may not meet. They are filtered out, so that nextest reports them as skipped;
//! a test that returned early would count as passed.

use std::process::{Command, Stdio};

use crate::clients::Client;

/// Set when the machine meets all requirements: a test that would skip itself fails instead.
pub(crate) const MUST_RUN: &str = "CORTEN_MUST_RUN";

/// Test binaries whose tests all create namespaces.
const PROGRAMS: &[(&str, &str)] = &[
    ("corten-e2e", "commands"),
    ("corten-e2e", "container_runtime"),
    ("corten-e2e", "csi"),
    ("corten-e2e", "floods"),
    ("corten-e2e", "hollow"),
    ("corten-e2e", "host"),
    ("corten-e2e", "images"),
    ("corten-e2e", "interrupt"),
    ("corten-e2e", "javascript"),
    ("corten-e2e", "kube_rs"),
    ("corten-e2e", "kubectl"),
    ("corten-e2e", "node"),
    ("corten-e2e", "old_kubectl"),
    ("corten-e2e", "pod_logs"),
    ("corten-e2e", "pods"),
    ("corten-e2e", "python"),
    ("corten-e2e", "resources"),
    ("corten-e2e", "scheduling"),
    ("corten-e2e", "schemathesis"),
    ("corten-e2e", "server"),
    ("corten-e2e", "services"),
    ("corten-e2e", "storm"),
    ("corten-e2e", "story"),
    ("corten-e2e", "upgrade"),
    ("corten-e2e", "usage"),
    ("corten-e2e", "volumes"),
    ("corten-e2e", "workloads"),
    ("corten-network", "firewalls"),
    ("corten-network", "links"),
    ("corten-network", "listing"),
    ("corten-network", "local"),
    ("corten-network", "names"),
    ("corten-network", "repair"),
    ("corten-network", "services"),
    ("corten-runtime", "containers"),
];
/// Unit tests that need root, for example to mount.
const UNITS: &[(&str, &str)] = &[
    ("corten-agent", "a_silent_server_holds_up_nobody_for_ever"),
    ("corten-agent", "all_in_a_volume_is_given_and_nothing_behind_a_link"),
    ("corten-agent", "memory_and_sub_paths_are_mounted_and_unmounted"),
    ("corten-agent", "nothing_is_deleted_through_a_mount_or_a_link"),
    ("corten-agent", "what_the_machine_lacks_is_said"),
    ("corten-agent", "what_was_opened_stays_bound"),
    ("corten-image", "a_repeated_layer_gets_a_directory_for_each_position"),
    ("corten-image", "an_image_that_lost_its_name_is_known_until_it_is_removed"),
    ("corten-image", "attributes_are_kept_but_not_those_of_overlayfs"),
    ("corten-image", "both_archive_formats_give_the_same_image"),
    ("corten-image", "files_folders_and_links_come_out_as_they_went_in"),
    ("corten-image", "imports_at_once_all_succeed"),
    ("corten-image", "layers_that_were_not_on_disk_when_the_power_went_are_unpacked_again"),
    ("corten-image", "no_entry_reaches_outside"),
    ("corten-image", "what_belongs_to_no_whole_image_is_swept"),
    ("corten-image", "what_is_removed_takes_what_only_it_had"),
    ("corten-image", "whiteouts_hide_other_layers_alone"),
    ("corten-image", "whiteouts_take_overlayfs_form"),
    ("corten-runtime", "the_kernel_holds_processes_to_the_program"),
];

/// Whether this process can create namespaces.
pub(crate) fn namespaces() -> bool {
    let mut probe = Command::new("unshare");
    probe.args(["--net", "--mount", "true"]).stdout(Stdio::null()).stderr(Stdio::null());
    has_root() && probe.status().is_ok_and(|status| status.success())
}

/// Whether this process runs as root. `/proc/self` is owned by the process's effective user.
pub(crate) fn has_root() -> bool {
    use std::os::unix::fs::MetadataExt;
    std::fs::metadata("/proc/self").is_ok_and(|meta| meta.uid() == 0)
}

/// Returns a nextest filter that excludes the tests this machine cannot run, and prints the reasons.
pub(crate) fn expression(namespaces: bool, missing: &[&Client]) -> String {
    let mut without: Vec<String> = Vec::new();
    if !namespaces {
        eprintln!("skipped: tests that create namespaces or mounts, which need root");
        without.extend(PROGRAMS.iter().map(|(package, program)| all_of(package, program)));
        without.extend(UNITS.iter().map(|(package, test)| format!("(package({package}) and test(/(^|::){test}$/))")));
    }
    for client in missing {
        eprintln!("skipped: tests with {}, which cannot be fetched", client.what);
        let tests = |(program, test): &(&str, &str)| {
            let (package, program) = program.split_once("::").unwrap_or(("corten-e2e", program));
            some_of(package, program, test)
        };
        without.extend(client.tests.iter().map(tests));
    }
    if without.is_empty() { "all()".to_owned() } else { format!("not ({})", without.join(" or ")) }
}

/// Matches all tests of a binary. Without a `test()` predicate, nextest would not list the binary's tests and would not
/// count them as skipped.
fn all_of(package: &str, program: &str) -> String {
    some_of(package, program, "^")
}

/// Matches the tests of a binary whose names match a regular expression.
fn some_of(package: &str, program: &str, tests: &str) -> String {
    format!("(package({package}) and binary({program}) and test(/{tests}/))")
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::clients::CLIENTS;
    use crate::run::root;

    fn sources(folder: &Path, found: &mut Vec<String>) {
        for entry in fs::read_dir(folder).expect("a folder").flatten() {
            let path = entry.path();
            if path.is_dir() {
                sources(&path, found);
            } else if path.extension().is_some_and(|kind| kind == "rs") {
                found.push(fs::read_to_string(&path).expect("text"));
            }
        }
    }

    /// Returns the tests in a source file that may skip themselves, directly or through `root()`.
    fn skipping(source: &str) -> Vec<String> {
        let mut found = Vec::new();
        for part in
            source.split("\n    fn ").flat_map(|part| part.split("\nfn ")).flat_map(|part| part.split("async fn "))
        {
            let name = part.split('(').next().unwrap_or_default();
            if (part.contains("\"skipped: needs root") || part.contains("if !root()")) && name != "root" {
                found.push(name.to_owned());
            }
        }
        found
    }

    #[test]
    fn every_unit_test_that_may_skip_is_known() {
        let crates = [
            ("corten-agent", "node/agent"),
            ("corten-image", "node/image"),
            ("corten-network", "node/network"),
            ("corten-runtime", "node/runtime"),
            ("corten-shim", "node/shim"),
        ];
        let mut there: Vec<(&str, String)> = Vec::new();
        for (package, folder) in crates {
            let mut all = Vec::new();
            sources(&root().join(folder).join("src"), &mut all);
            there.extend(all.iter().flat_map(|source| skipping(source)).map(|name| (package, name)));
        }
        there.sort();
        let known: Vec<(&str, String)> = UNITS.iter().map(|&(package, name)| (package, name.to_owned())).collect();
        assert_eq!(there, known);
    }

    #[test]
    fn every_test_program_that_may_skip_is_known() {
        let mut there: Vec<(&str, String)> = Vec::new();
        for (package, folder) in
            [("corten-e2e", "tests/e2e"), ("corten-network", "node/network"), ("corten-runtime", "node/runtime")]
        {
            for entry in fs::read_dir(root().join(folder).join("tests")).expect("a folder").flatten() {
                let name = entry.file_name().into_string().expect("a name");
                if name.ends_with(".rs") || entry.path().join("main.rs").exists() {
                    there.push((package, name.trim_end_matches(".rs").to_owned()));
                }
            }
        }
        there.sort();
        let known: Vec<(&str, String)> = PROGRAMS.iter().map(|&(package, name)| (package, name.to_owned())).collect();
        assert_eq!(there, known);
    }

    #[test]
    fn a_machine_that_has_all_runs_all() {
        assert_eq!(expression(true, &[]), "all()");
        let old = CLIENTS.first().expect("a client");
        let without = expression(true, &[old]);
        assert!(without.contains("(package(corten-e2e) and binary(old_kubectl) and test(/^/))"), "{without}");
        assert!(without.contains("binary(kubectl) and test(/^the_oldest_kubectl$/)"), "{without}");
        let without = expression(false, &[]);
        assert!(without.contains("(package(corten-runtime) and binary(containers) and test(/^/))"), "{without}");
        assert!(without.contains("test(/(^|::)no_entry_reaches_outside$/)"), "{without}");
    }
}
