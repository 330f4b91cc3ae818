//! Tests with requirements that a machine may not meet. They are filtered out, so that nextest reports them as skipped;
//! a test that returned early would count as passed.

use std::process::{Command, Stdio};

use crate::clients::Client;

/// Set when the machine meets all requirements: a test that would skip itself fails instead.
pub(crate) const MUST_RUN: &str = "CORTEN_MUST_RUN";

/// Test binaries whose tests all create namespaces.
const ROOT_BINARIES: &[(&str, &str)] = &[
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
const ROOT_UNIT_TESTS: &[(&str, &str)] = &[
    ("corten-agent", "unresponsive_storage_server_times_out"),
    ("corten-agent", "fs_group_is_applied_recursively_without_following_symlinks"),
    ("corten-agent", "memory_and_sub_paths_are_mounted_and_unmounted"),
    ("corten-agent", "nothing_is_deleted_through_a_mount_or_a_link"),
    ("corten-agent", "missing_mount_helper_is_reported"),
    ("corten-agent", "bind_mount_replaces_the_previous_one"),
    ("corten-image", "a_repeated_layer_gets_a_directory_for_each_position"),
    ("corten-image", "an_untagged_image_stays_available_by_digest_until_removed"),
    ("corten-image", "overlayfs_xattrs_are_dropped"),
    ("corten-image", "both_archive_formats_give_the_same_image"),
    ("corten-image", "files_directories_and_links_are_unpacked"),
    ("corten-image", "concurrent_imports_succeed"),
    ("corten-image", "unsynced_layers_are_unpacked_again_after_a_reboot"),
    ("corten-image", "no_entry_reaches_outside"),
    ("corten-image", "sweep_removes_unreferenced_parts_and_damaged_images"),
    ("corten-image", "removal_deletes_only_unshared_blobs_and_layers"),
    ("corten-image", "whiteouts_hide_only_lower_layers"),
    ("corten-image", "whiteouts_take_overlayfs_form"),
    ("corten-runtime", "the_kernel_enforces_the_program"),
];

/// Whether this process can create namespaces.
pub(crate) fn can_create_namespaces() -> bool {
    let mut probe = Command::new("unshare");
    probe.args(["--net", "--mount", "true"]).stdout(Stdio::null()).stderr(Stdio::null());
    is_root() && probe.status().is_ok_and(|status| status.success())
}

/// Whether this process runs as root. `/proc/self` is owned by the process's effective user.
pub(crate) fn is_root() -> bool {
    use std::os::unix::fs::MetadataExt;
    std::fs::metadata("/proc/self").is_ok_and(|meta| meta.uid() == 0)
}

/// Returns a nextest filter that excludes the tests this machine cannot run, and prints the reasons.
pub(crate) fn filter_expression(namespaces: bool, missing: &[&Client]) -> String {
    let mut excluded: Vec<String> = Vec::new();
    if !namespaces {
        eprintln!("skipped: tests that create namespaces or mounts, which need root");
        excluded.extend(ROOT_BINARIES.iter().map(|(package, program)| all_tests_in(package, program)));
        excluded.extend(
            ROOT_UNIT_TESTS.iter().map(|(package, test)| format!("(package({package}) and test(/(^|::){test}$/))")),
        );
    }
    for client in missing {
        eprintln!("skipped: tests with {}, which cannot be fetched", client.description);
        let tests = |(program, test): &(&str, &str)| {
            let (package, program) = program.split_once("::").unwrap_or(("corten-e2e", program));
            tests_matching(package, program, test)
        };
        excluded.extend(client.tests.iter().map(tests));
    }
    if excluded.is_empty() { "all()".to_owned() } else { format!("not ({})", excluded.join(" or ")) }
}

/// Matches all tests of a binary. Without a `test()` predicate, nextest would not list the binary's tests and would not
/// count them as skipped.
fn all_tests_in(package: &str, program: &str) -> String {
    tests_matching(package, program, "^")
}

/// Matches the tests of a binary whose names match a regular expression.
fn tests_matching(package: &str, program: &str, tests: &str) -> String {
    format!("(package({package}) and binary({program}) and test(/{tests}/))")
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::clients::CLIENTS;
    use crate::run::root;

    fn sources(dir: &Path, found: &mut Vec<String>) {
        for entry in fs::read_dir(dir).expect("a directory").flatten() {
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
        let mut found: Vec<(&str, String)> = Vec::new();
        for (package, dir) in crates {
            let mut all = Vec::new();
            sources(&root().join(dir).join("src"), &mut all);
            found.extend(all.iter().flat_map(|source| skipping(source)).map(|name| (package, name)));
        }
        found.sort();
        let known: Vec<(&str, String)> =
            ROOT_UNIT_TESTS.iter().map(|&(package, name)| (package, name.to_owned())).collect();
        assert_eq!(found, known);
    }

    #[test]
    fn every_test_program_that_may_skip_is_known() {
        let mut found: Vec<(&str, String)> = Vec::new();
        for (package, dir) in
            [("corten-e2e", "tests/e2e"), ("corten-network", "node/network"), ("corten-runtime", "node/runtime")]
        {
            for entry in fs::read_dir(root().join(dir).join("tests")).expect("a directory").flatten() {
                let name = entry.file_name().into_string().expect("a name");
                if name.ends_with(".rs") || entry.path().join("main.rs").exists() {
                    found.push((package, name.trim_end_matches(".rs").to_owned()));
                }
            }
        }
        found.sort();
        let known: Vec<(&str, String)> =
            ROOT_BINARIES.iter().map(|&(package, name)| (package, name.to_owned())).collect();
        assert_eq!(found, known);
    }

    #[test]
    fn filter_excludes_only_unsupported_tests() {
        assert_eq!(filter_expression(true, &[]), "all()");
        let old = CLIENTS.first().expect("a client");
        let without = filter_expression(true, &[old]);
        assert!(without.contains("(package(corten-e2e) and binary(old_kubectl) and test(/^/))"), "{without}");
        assert!(without.contains("binary(kubectl) and test(/^sessions_with_oldest_kubectl$/)"), "{without}");
        let without = filter_expression(false, &[]);
        assert!(without.contains("(package(corten-runtime) and binary(containers) and test(/^/))"), "{without}");
        assert!(without.contains("test(/(^|::)no_entry_reaches_outside$/)"), "{without}");
    }
}
