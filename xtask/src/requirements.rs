//! Tests with requirements that a machine may not meet. They are filtered out, so that nextest reports them as skipped;
//! a test that returned early would count as passed.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::run::root;

/// Set when the machine can create namespaces: a test that would skip itself fails instead.
pub(crate) const MUST_RUN: &str = "CORTEN_MUST_RUN";
/// The variable that names the program to test or measure.
pub(crate) const GIVEN_SERVER: &str = "CORTEN_BIN";
/// The directory with upstream's OpenAPI document, golden objects and default RBAC policy.
pub(crate) const REFERENCE_DATA: &str = "CORTEN_REFERENCE_DATA";

/// Integration tests: a binary as `package::binary`, and a prefix of test names. With a final `$`, it is a
/// whole name.
pub(crate) type Tests = (&'static str, &'static str);
/// One test: its package, and the name of its function.
type Test = (&'static str, &'static str);

/// A client that some tests need. They find it through an environment variable.
pub(crate) struct Client {
    /// Name of the environment variable.
    pub(crate) variable: &'static str,
    /// Description for messages.
    pub(crate) description: &'static str,
    /// The tests that need it.
    pub(crate) tests: &'static [Tests],
    /// Returns the client's path, downloading it if necessary.
    pub(crate) fetch: fn() -> anyhow::Result<PathBuf>,
}

pub(crate) const E2E: &str = "corten-e2e::e2e";
pub(crate) const DOCKER: &str = "corten-e2e::docker";
pub(crate) const HA: &str = "corten-e2e::ha";
pub(crate) const BENCH: &str = "corten-bench::bin/bench";
pub(crate) const BUILDS: &str = "corten-build::builds";
pub(crate) const XTASK: &str = "xtask::bin/xtask";
pub(crate) const NETWORK: &str = "corten-network::network";

/// Test binaries whose tests create namespaces.
const ROOT_BINARIES: &[&str] =
    &[BUILDS, DOCKER, E2E, HA, NETWORK, "corten-runtime::containers", "corten-volume::images"];
/// Modules of programs whose tests create namespaces.
const ROOT_MODULES: [Tests; 2] = [(XTASK, "dist::tests::installation::"), (BENCH, "training::tests::")];
/// Unit tests that need root, for example to mount.
const ROOT_UNIT_TESTS: &[Test] = &[
    ("corten-agent", "bind_mount_replaces_the_previous_one"),
    ("corten-agent", "files_that_refuse_the_group_are_skipped"),
    ("corten-agent", "fs_group_is_applied_recursively_without_following_symlinks"),
    ("corten-agent", "fs_group_is_not_applied_again_to_a_volume_in_use"),
    ("corten-agent", "memory_and_sub_paths_are_mounted_and_unmounted"),
    ("corten-agent", "memory_is_sized_by_the_node_and_dev_shm_follows_the_ipc_namespace"),
    ("corten-agent", "missing_mount_helper_is_reported"),
    ("corten-agent", "nothing_is_deleted_through_a_mount_or_a_link"),
    ("corten-agent", "unresponsive_storage_server_times_out"),
    ("corten-host", "existing_mounts_can_be_unmounted_after_sharing"),
    ("corten-image", "a_repeated_layer_gets_a_directory_for_each_position"),
    ("corten-image", "an_untagged_image_stays_available_by_digest_until_removed"),
    ("corten-image", "an_upper_directory_survives_a_round_trip_through_a_layer"),
    ("corten-image", "both_archive_formats_give_the_same_image"),
    ("corten-image", "concurrent_imports_succeed"),
    ("corten-image", "files_directories_and_links_are_unpacked"),
    ("corten-image", "no_entry_reaches_outside"),
    ("corten-image", "overlayfs_xattrs_are_dropped"),
    ("corten-image", "removal_deletes_only_unshared_blobs_and_layers"),
    ("corten-image", "sweep_removes_unreferenced_parts_and_damaged_images"),
    ("corten-image", "unsynced_layers_are_unpacked_again_after_a_reboot"),
    ("corten-image", "whiteouts_hide_only_lower_layers"),
    ("corten-image", "whiteouts_take_overlayfs_form"),
    ("corten-runtime", "the_kernel_enforces_the_program"),
];
/// Tests that read the reference data. They are marked `#[ignore]`, so that a plain `cargo test` skips them.
const REFERENCE_TESTS: &[Test] = &[
    ("corten-api", "golden_objects_round_trip"),
    ("corten-api", "mutated_objects_do_not_panic"),
    ("corten-apiserver", "default_policy_covers_upstream_policy"),
    ("corten-apiserver", "everything_in_the_reference_is_served_and_equal_or_listed"),
    ("corten-apiserver", "public_samples_get_upstream_responses"),
    ("corten-cel", "cel_conformance_cases_have_the_documented_score"),
    ("corten-compose", "the_key_table_matches_the_compose_schema"),
    ("corten-e2e", "every_key_of_the_schema_has_a_case"),
    ("corten-e2e", "public_compose_files_convert_or_name_the_unsupported_key"),
    ("corten-kinds", "defaulting_preserves_set_fields"),
];
/// The CRDs of Gateway API are in the reference data too.
const GATEWAY_TESTS: [Tests; 2] = [(E2E, "ingress::gateway::"), (E2E, "monitoring::long_routes::gateway_")];
/// Tests marked `#[ignore]` that xtask never runs: benchmarks, generators of fixtures, child processes, and Wine.
const MANUAL_TESTS: &[Test] = &[
    ("corten-apiserver", "list_latency"),
    ("corten-apiserver", "watch_throughput"),
    ("corten-e2e", "long_the_windows_client_deploys_under_wine"),
    ("corten-e2e", "write_format_1_fixture"),
    ("corten-scheduler", "decisions_per_second"),
    ("corten-store", "write_until_killed"),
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

/// Returns the directory in [`REFERENCE_DATA`] or, if that is not set, the nearest `shared/data` above the repository.
pub(crate) fn reference_data() -> Option<PathBuf> {
    match std::env::var_os(REFERENCE_DATA) {
        // Tests run in the directories of their packages.
        Some(directory) => std::path::absolute(directory).ok(),
        None => root().ancestors().skip(1).map(|parent| parent.join("shared/data")).find(|data| data.is_dir()),
    }
}

/// A requirement that this machine does not meet.
#[derive(Clone)]
pub(crate) struct Unmet {
    /// Which tests cannot run, and why.
    pub(crate) reason: String,
    /// Nextest filters that match these tests.
    filters: Vec<String>,
}

impl Unmet {
    pub(crate) fn root() -> Self {
        let binaries = ROOT_BINARIES.iter().map(|&binary| (binary, "")).chain(ROOT_MODULES);
        let binaries = binaries.map(|tests| prefix_filter(&tests));
        Self {
            reason: "tests that create namespaces or mounts, which need root".to_owned(),
            filters: binaries.chain(ROOT_UNIT_TESTS.iter().map(name_filter)).collect(),
        }
    }

    pub(crate) fn reference_data() -> Self {
        Self {
            reason: format!(
                "tests with upstream's reference data, which is not in ../shared/data or ${REFERENCE_DATA}"
            ),
            filters: REFERENCE_TESTS.iter().map(name_filter).chain(GATEWAY_TESTS.iter().map(prefix_filter)).collect(),
        }
    }

    pub(crate) fn linter(name: &str, error: &anyhow::Error) -> Self {
        Self { reason: format!("{name}, which is unavailable: {error:#}"), filters: Vec::new() }
    }

    pub(crate) fn client(client: &Client, error: &anyhow::Error) -> Self {
        Self {
            reason: format!("tests with {}, which is unavailable: {error:#}", client.description),
            filters: client.tests.iter().map(prefix_filter).collect(),
        }
    }
}

/// Returns a filter for `nextest run --run-ignored all` that excludes manual tests and those that cannot run.
pub(crate) fn filter_expression(unmet: &[Unmet]) -> String {
    let mut excluded: Vec<String> = MANUAL_TESTS.iter().map(name_filter).collect();
    excluded.extend(unmet.iter().flat_map(|unmet| unmet.filters.iter().cloned()));
    format!("not ({})", excluded.join(" or "))
}

/// Whether a test is one of these.
pub(crate) fn includes((own_binary, prefix): &Tests, binary: &str, name: &str) -> bool {
    *own_binary == binary && format!("{name}$").starts_with(prefix)
}

/// Has a `test()` predicate even for an empty prefix. Otherwise nextest would not list the binary's tests, and would
/// not count them as skipped.
pub(crate) fn prefix_filter((binary, prefix): &Tests) -> String {
    format!("(binary_id({binary}) and test(/^{prefix}/))")
}

fn name_filter((package, name): &Test) -> String {
    format!("(package({package}) and test(/(^|::){name}$/))")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::clients::CLIENTS;
    use crate::ha::ETCD;
    use crate::metadata::{Kind, Package, packages, rust_files};
    use crate::test::all_clients;

    /// Returns the package and name of each function that `find` reports in a source file, sorted.
    fn scan(directories: &[&str], find: fn(&str) -> Vec<&str>) -> Vec<(String, String)> {
        let mut found = Vec::new();
        // This file contains the strings that the scans look for.
        for package in packages().unwrap().iter().filter(|package| package.name != "xtask") {
            let directories = directories.iter().map(|name| package.directory.join(name)).filter(|path| path.is_dir());
            for file in directories.flat_map(|directory| rust_files(&directory).unwrap()) {
                let source = fs::read_to_string(file).unwrap();
                found.extend(find(&source).into_iter().map(|name| (package.name.clone(), name.to_owned())));
            }
        }
        found.sort();
        found
    }

    fn owned(tests: &[Test]) -> Vec<(String, String)> {
        tests.iter().map(|&(package, name)| (package.to_owned(), name.to_owned())).collect()
    }

    /// Returns the function's name from the text after `fn `.
    fn function_name(text: &str) -> &str {
        text.split('(').next().unwrap_or_default()
    }

    /// Returns the tests that may skip themselves, directly or through `root()`.
    fn skipping(source: &str) -> Vec<&str> {
        let functions =
            source.split("\n    fn ").flat_map(|part| part.split("\nfn ")).flat_map(|part| part.split("async fn "));
        functions
            .filter(|text| text.contains("\"skipped: needs root") || text.contains("if !root()"))
            .map(function_name)
            .filter(|&name| name != "root")
            .collect()
    }

    /// Returns the functions that follow an attribute.
    fn marked<'a>(source: &'a str, attribute: &str) -> Vec<&'a str> {
        source.split(attribute).skip(1).filter_map(|text| Some(function_name(text.split_once("fn ")?.1))).collect()
    }

    /// Returns the full names of the tests of a binary in `tests/NAME/main.rs` or `tests/NAME.rs`, without inline modules.
    fn test_names(packages: &[Package], binary: &str) -> Vec<String> {
        let (package, name) = binary.split_once("::").unwrap();
        let directory = packages.iter().find(|other| other.name == package).unwrap().directory.join("tests").join(name);
        let files =
            if directory.is_dir() { rust_files(&directory).unwrap() } else { vec![directory.with_extension("rs")] };
        let mut names = Vec::new();
        for file in files {
            let path = file.with_extension("");
            let path = path.strip_prefix(&directory).unwrap();
            let module = path.to_string_lossy().trim_end_matches("/mod").replace('/', "::");
            let source = fs::read_to_string(file).unwrap();
            let tests = marked(&source, "#[test]").into_iter().chain(marked(&source, "#[tokio::test"));
            names.extend(tests.map(|test| format!("{module}::{test}")));
            // These macros turn a function into a module with a test for each overlay.
            for call in ["in_every_mode!(", "super::with_every_overlay!("] {
                let tests = source.lines().filter_map(|line| line.strip_prefix(call)?.split_once(')'));
                names.extend(tests.map(|(test, _)| format!("{module}::{test}::")));
            }
        }
        names
    }

    #[test]
    fn every_unit_test_that_needs_root_is_listed() {
        assert_eq!(scan(&["src"], skipping), owned(ROOT_UNIT_TESTS));
    }

    #[test]
    fn every_binary_that_needs_root_is_listed() {
        let mut found = Vec::new();
        for package in packages().unwrap() {
            if ROOT_BINARIES.iter().any(|binary| binary.starts_with(&format!("{}::", package.name))) {
                found.extend(package.targets.iter().filter(|it| it.kind == Kind::Test).map(|it| it.binary_id()));
            }
        }
        found.sort();
        assert_eq!(found, ROOT_BINARIES);
    }

    #[test]
    fn every_ignored_test_is_listed() {
        let reference = scan(&["src", "tests"], |source| marked(source, "#[ignore = \"needs reference data\"]"));
        assert_eq!(reference, owned(REFERENCE_TESTS));
        let mut others = scan(&["src", "tests"], |source| marked(source, "#[ignore"));
        others.retain(|test| !reference.contains(test));
        let packages = packages().unwrap();
        for (binary, prefix) in ETCD.tests {
            for name in test_names(&packages, binary).iter().filter(|name| name.starts_with(prefix)) {
                others.retain(|(package, test)| {
                    !(binary.starts_with(&format!("{package}::")) && name.ends_with(&format!("::{test}")))
                });
            }
        }
        assert_eq!(others, owned(MANUAL_TESTS));
    }

    #[test]
    fn every_prefix_of_a_client_matches_a_test() {
        let packages = packages().unwrap();
        for (binary, prefix) in all_clients().flat_map(|client| client.tests) {
            assert!(test_names(&packages, binary).iter().any(|name| name.starts_with(prefix)), "{binary} {prefix}");
        }
    }

    #[test]
    fn every_module_in_the_nextest_profiles_has_tests() {
        let packages = packages().unwrap();
        let names = [E2E, DOCKER, HA, NETWORK].map(|binary| test_names(&packages, binary)).concat();
        let profiles = fs::read_to_string(root().join(".config/nextest.toml")).unwrap();
        for pattern in profiles.split("test(/^").skip(1) {
            // Either `PREFIX`, or `(A|B)SUFFIX`.
            let pattern = pattern.split_once("/)").unwrap().0.trim_start_matches('(');
            let (alternatives, suffix) = pattern.split_once(')').unwrap_or((pattern, ""));
            for prefix in alternatives.split('|').map(|alternative| format!("{alternative}{suffix}")) {
                assert!(names.iter().any(|name| name.starts_with(&prefix)), "{prefix}");
            }
        }
        for exact in profiles.split("test(=").skip(1).map(|text| text.split_once(')').unwrap().0) {
            assert!(names.iter().any(|name| name == exact), "{exact}");
        }
    }

    #[test]
    fn filter_excludes_only_manual_and_unsupported_tests() {
        let filter = filter_expression(&[]);
        assert_eq!(filter.split(" or ").count(), MANUAL_TESTS.len(), "{filter}");
        let filter = filter_expression(&[Unmet::client(&CLIENTS[0], &anyhow::anyhow!("offline"))]);
        assert!(filter.contains("(binary_id(corten-e2e::e2e) and test(/^old_kubectl::/))"), "{filter}");
        assert!(!filter.contains("golden_objects_round_trip"), "{filter}");
        let filter = filter_expression(&[Unmet::root(), Unmet::reference_data()]);
        assert!(filter.contains("(binary_id(corten-runtime::containers) and test(/^/))"), "{filter}");
        assert!(filter.contains("(package(corten-image) and test(/(^|::)no_entry_reaches_outside$/))"), "{filter}");
        assert!(filter.contains("(package(corten-api) and test(/(^|::)golden_objects_round_trip$/))"), "{filter}");
    }
}
