//! The suites: which tests each has, which of them also run by default, and which changes call for the others.

use anyhow::{Result, ensure};

use crate::requirements::{BENCH, DOCKER, E2E, HA, NETWORK, Tests, XTASK, includes, prefix_filter};
use crate::test_build::Listed;
use crate::{bench, extensions, upgrade};

/// A command of xtask that tests more than the default run does.
pub(super) struct Suite {
    pub(super) name: &'static str,
    /// `cargo xtask test --changed` adds the suite if the path of a changed file starts with one of these.
    paths: &'static [&'static str],
    /// A test belongs to the first suite that lists it. A test of no suite is in the default run.
    pub(super) tests: &'static [Tests],
    /// The tests that are in the default run too: the main path of each feature, and those that take almost no time.
    main: &'static [Tests],
    pub(super) run: Run,
}

#[derive(Clone, Copy)]
pub(super) enum Run {
    Tests,
    Program(fn() -> Result<()>),
    /// It needs emulated machines or another toolchain, so `--changed` only names it, and `--all` omits it.
    Manual,
}

const NO_TESTS: Suite = Suite { name: "", paths: &[], tests: &[], main: &[], run: Run::Manual };
/// The suites that `cargo xtask long` runs.
const LONG: [&str; 4] = ["network", "api", "node", "release"];

pub(super) const SUITES: &[Suite] = &[
    Suite {
        name: "vm",
        paths: &["node/agent", "node/network", "node/runtime", "node/shim", "node/volume", "xtask/src/vm"],
        tests: &[(E2E, "server::"), (DOCKER, "server::"), (HA, "cluster_backup::server::")],
        ..NO_TESTS
    },
    Suite {
        name: "replicated",
        paths: &["node/drbd", "node/replication", "node/agent/src/volumes/replicas", "tests/e2e/tests/ha/replicated"],
        tests: &[(HA, "replicated::")],
        ..NO_TESTS
    },
    Suite {
        name: "upgrade",
        paths: &[
            "bin/host",
            "control/config",
            "control/options",
            "control/server",
            "control/store",
            "core/admin-api",
            "front/backup",
            "front/cli",
            "node/join",
            "node/shim",
            "node/spec",
            "node/upgrade",
            "tests/e2e/tests/e2e/upgrade.rs",
        ],
        tests: upgrade::TESTS,
        main: &[],
        run: Run::Tests,
    },
    Suite {
        name: "ha",
        paths: &[
            "bin/roles",
            "control/backup",
            "control/ca-rotation",
            "control/config",
            "control/etcd",
            "control/images",
            "control/maintenance",
            "control/members",
            "control/options",
            "control/registry",
            "control/server",
            "control/snapshots",
            "control/store",
            "core/jobs",
            "core/pki",
            "core/release",
            "core/revocation",
            "front/backup",
            "node/image-service",
            "node/maintenance",
            "node/options",
            "node/transfer",
            "node/upgrade",
            "node/volume",
            "tests/e2e/tests/ha",
        ],
        tests: &[
            (HA, ""),
            ("corten-etcd::etcd_reference", "random_requests"),
            ("corten-store::store", "etcd::a_disconnected_server"),
            ("corten-store::store", "etcd::a_revision_that_goes_backwards"),
            ("corten-store::store", "etcd::no_write_or_event_is_lost"),
        ],
        main: &[
            (HA, "availability::smoke::"),
            (HA, "backup::smoke::the_manual"),
            (HA, "ca_rotation::smoke::"),
            (HA, "chaos::procedures::a_short_seed"),
            (HA, "cluster_backup::images::smoke::"),
            (HA, "cluster_backup::moving_in::an_export"),
            (HA, "cluster_backup::smoke::"),
            (HA, "encryption::smoke::a_rotated_key"),
            (HA, "etcd_api::smoke::"),
            (HA, "external_etcd::smoke::"),
            (HA, "images::smoke::"),
            (HA, "maintenance::reboots::smoke::"),
            (HA, "maintenance::smoke::"),
            (HA, "maintenance::ssh::smoke::"),
            (HA, "repair::smoke::writes_after"),
            (HA, "revocation::smoke::"),
            (HA, "servers::options::access::smoke::every_write"),
            (HA, "servers::smoke::"),
        ],
        run: Run::Tests,
    },
    Suite {
        name: "docker",
        paths: &[
            "control/builds",
            "control/images",
            "control/registry",
            "core/build-api",
            "examples",
            "front/compose",
            "node/build",
            "node/docker",
            "node/image",
            "tests/e2e/tests/docker",
        ],
        tests: &[(DOCKER, "")],
        main: &[
            (DOCKER, "build::compose_and_bake"),
            (DOCKER, "build::corten_build_shows"),
            (DOCKER, "build::the_classic_protocol"),
            (DOCKER, "cli::run_passes"),
            (DOCKER, "compose_cluster::rebuilt_images"),
            (DOCKER, "compose_commands::a_push_is"),
            (DOCKER, "compose_files::files_load"),
            (DOCKER, "images::a_private_registry"),
            (DOCKER, "networks::names_resolve"),
            (DOCKER, "recovery::containers_survive"),
            (DOCKER, "registry::a_pushed_image_runs"),
            (DOCKER, "remote_builds::a_kubeconfig"),
            (DOCKER, "smoke::"),
            (DOCKER, "socket::the_default_socket_works"),
        ],
        run: Run::Tests,
    },
    Suite {
        name: "ingress",
        paths: &["control/ingress", "core/oidc", "core/routes", "node/ingress", "tests/e2e/tests/e2e/ingress"],
        tests: &[(E2E, "ingress::"), ("corten-ingress-controller", "acme::simulation::scenarios::a_year_of")],
        main: &[
            (E2E, "ingress::deploy::the_client"),
            (E2E, "ingress::deploy::the_cluster_remembers"),
            (E2E, "ingress::deploy::two_dockerfiles"),
            (E2E, "ingress::gateway::canary"),
            (E2E, "ingress::login::a_person"),
            (E2E, "ingress::sign_in::one_provider"),
            (E2E, "ingress::smoke::"),
        ],
        run: Run::Tests,
    },
    Suite {
        name: "monitoring",
        paths: &[
            "control/alerts",
            "control/applications",
            "control/health",
            "control/journal",
            "control/why",
            "core/log-query",
            "front/dashboard",
            "node/log-search",
            "tests/e2e/tests/e2e/monitoring",
        ],
        tests: &[(E2E, "monitoring::")],
        main: &[
            (E2E, "monitoring::alerts::"),
            (E2E, "monitoring::browser::the_main"),
            (E2E, "monitoring::history::"),
            (E2E, "monitoring::log_search::"),
            (E2E, "monitoring::long_metrics::history_spans"),
            (E2E, "monitoring::why::"),
        ],
        run: Run::Tests,
    },
    Suite {
        name: "network",
        paths: &["node/join", "node/network", "node/supervisor", "tests/e2e/tests/e2e/multi_node"],
        tests: &[(NETWORK, ""), (E2E, "multi_node::"), (E2E, "services::")],
        main: &[
            (NETWORK, "bridges::networks_are_isolated"),
            (NETWORK, "dns::"),
            (NETWORK, "firewalls::iptables_nft"),
            (NETWORK, "load_balancers::one_node_answers"),
            (NETWORK, "local_ports::ports_are_served"),
            (NETWORK, "nft_listing::"),
            (NETWORK, "overlay::traffic::pods_nodes_and_services"),
            (NETWORK, "policy::semantics::"),
            (NETWORK, "repair::rules_routes"),
            (NETWORK, "services::across_nodes::every_client"),
            (E2E, "multi_node::dual_stack::a_running"),
            (E2E, "multi_node::join::a_worker_has_only"),
            (E2E, "multi_node::join::kubectl"),
            (E2E, "multi_node::policy::a_policy"),
            (E2E, "multi_node::services::cluster_ips_and_node_ports_reach_endpoints_on_other_nodes::vxlan$"),
            (E2E, "multi_node::wireguard::the_router"),
            (E2E, "services::"),
        ],
        run: Run::Tests,
    },
    Suite {
        name: "api",
        paths: &[
            "control/apiserver",
            "control/controllers",
            "control/kinds",
            "control/scheduler",
            "core/api",
            "core/cel",
            "core/client",
            "core/typed",
        ],
        tests: &[
            (E2E, "connection_flood::"),
            (E2E, "extensions::"),
            (E2E, "hollow_nodes::"),
            (E2E, "javascript::"),
            (E2E, "kube_rs::"),
            (E2E, "kubectl::"),
            (E2E, "old_kubectl::"),
            (E2E, "python::"),
            (E2E, "scheduling::"),
            (E2E, "schemathesis::"),
            (E2E, "workloads::"),
            ("corten-apiserver::api", "custom_resources::no_object_outlives"),
            ("corten-simulation::seeds", "invariants_hold"),
            ("corten-testkit::memory", "caches_use_at_most"),
            ("corten-testkit::cluster", "control_plane::certificates::approved_requests"),
        ],
        main: &[
            (E2E, "extensions::helm::chart_with_crds"),
            (E2E, "kube_rs::"),
            (E2E, "kubectl::sessions_with_newest"),
            (E2E, "scheduling::high_priority"),
            (E2E, "workloads::cron_jobs"),
            (E2E, "workloads::daemon_sets"),
            (E2E, "workloads::deployments"),
            (E2E, "workloads::every_section"),
            (E2E, "workloads::jobs"),
            (E2E, "workloads::stateful_sets"),
        ],
        run: Run::Tests,
    },
    Suite {
        name: "node",
        paths: &[
            "bin/host",
            "core/distribution",
            "core/grpc",
            "node/agent",
            "node/cri",
            "node/image",
            "node/replication",
            "node/runtime",
            "node/settings",
            "node/shim",
            "node/spec",
            "node/streams",
        ],
        tests: &[
            (E2E, ""),
            ("corten-testkit::cluster", "agent::lifecycle::a_hundred_pods"),
            ("corten-replication::model", "a_volume_is_safe_when_images_are_destroyed"),
        ],
        main: &[
            (E2E, "acceptance::containers_outlive"),
            (E2E, "acceptance::down_and_reset"),
            (E2E, "acceptance::failed_pods"),
            (E2E, "commands::image"),
            (E2E, "commands::running_cluster"),
            (E2E, "commands::up_"),
            (E2E, "container_runtime::containerd_runs"),
            (E2E, "container_runtime::containerd_uses"),
            (E2E, "container_runtime::cri_server::cri_server_handles"),
            (E2E, "csi::"),
            (E2E, "host::install::the_service"),
            (E2E, "host::preflight::doctor"),
            (E2E, "images::commands"),
            (E2E, "images::cluster::a_pod_pulls"),
            (E2E, "node::static_pod"),
            (E2E, "pods::hooks"),
            (E2E, "pods::pod_environment"),
            (E2E, "resource_usage::"),
            (E2E, "resources::devices"),
            (E2E, "shared_images::an_image"),
            (E2E, "volumes::"),
        ],
        run: Run::Tests,
    },
    Suite {
        name: "release",
        paths: &["tests/bench", "xtask/src/cross.rs", "xtask/src/pgo.rs", "xtask/src/training.rs"],
        tests: &[(BENCH, "training::tests::"), (XTASK, "pgo::tests::")],
        main: &[],
        run: Run::Tests,
    },
    Suite {
        name: "differential",
        paths: &["control/apiserver", "control/kinds", "core/api", "core/cel", "tests/e2e/differential"],
        run: Run::Program(|| extensions::differential(&[])),
        ..NO_TESTS
    },
    // These three need a release build, so no change adds them.
    Suite { name: "sim", run: Run::Program(|| bench::simulate(&[])), ..NO_TESTS },
    Suite { name: "storm", run: Run::Program(|| bench::end_to_end("storm", &[])), ..NO_TESTS },
    Suite { name: "chaos", run: Run::Program(|| bench::end_to_end("chaos", &[])), ..NO_TESTS },
    Suite { name: "client", paths: &["bin/common", "bin/remote", "core", "front"], ..NO_TESTS },
    Suite { name: "vm install", paths: &["install.sh", "xtask/release", "xtask/src/dist"], ..NO_TESTS },
];

impl Suite {
    pub(super) fn is_manual(&self) -> bool {
        matches!(self.run, Run::Manual)
    }

    /// Whether a change of this file calls for the suite.
    pub(super) fn covers(&self, file: &str) -> bool {
        self.paths.iter().any(|path| std::path::Path::new(file).starts_with(path))
    }

    /// Whether the suite's last result is void after a change of this file. That of a suite without paths always is.
    pub(super) fn is_outdated_by(&self, file: &str) -> bool {
        self.paths.is_empty() || self.covers(file)
    }

    /// Whether these tests are the suite's.
    pub(super) fn has(&self, (binary, prefix): &Tests) -> bool {
        let owner = SUITES.iter().find(|suite| suite.tests.iter().any(|tests| includes(tests, binary, prefix)));
        owner.is_some_and(|owner| owner.name == self.name)
    }

    /// Returns the filter of its tests in nextest's language.
    pub(super) fn filter(&self) -> String {
        let earlier = SUITES.iter().take_while(|suite| suite.name != self.name);
        format!("({} and not {})", any_of(self.tests), any_of(earlier.flat_map(|suite| suite.tests)))
    }
}

/// Returns the suites of a command that runs tests with nextest on this machine.
pub(super) fn named(name: &str) -> Option<Vec<&'static Suite>> {
    let is_named = |suite: &&Suite| suite.name == name || name == "long" && LONG.contains(&suite.name);
    let suites: Vec<&Suite> = SUITES.iter().filter(is_named).filter(|suite| !suite.tests.is_empty()).collect();
    (!suites.is_empty()).then_some(suites)
}

/// Returns the filter of the default run.
pub(super) fn main_filter() -> String {
    let [tests, main] = [|it: &Suite| it.tests, |it: &Suite| it.main].map(|list| any_of(SUITES.iter().flat_map(list)));
    format!("(not {tests} or {main})")
}

/// Whether one of these tests is in the default run.
pub(super) fn has_main_test(tests: &Tests) -> bool {
    let overlaps = |main: &Tests| includes(main, tests.0, tests.1) || includes(tests, main.0, main.1);
    !SUITES.iter().any(|suite| suite.has(tests)) || SUITES.iter().flat_map(|suite| suite.main).any(overlaps)
}

/// Returns the filter of all tests that need no virtual machine.
pub(super) fn local_filter() -> String {
    format!("not {}", any_of(SUITES.iter().filter(|suite| suite.is_manual()).flat_map(|suite| suite.tests)))
}

/// Fails if an entry of the table matches none of the workspace's tests. Otherwise a test would leave the default run
/// unnoticed when it is renamed.
pub(super) fn check_entries(all: &[Listed]) -> Result<()> {
    let entries = SUITES.iter().flat_map(|suite| suite.tests.iter().chain(suite.main));
    let stale = Vec::from_iter(entries.filter(|tests| !all.iter().any(|test| test.is_in(tests))));
    ensure!(stale.is_empty(), "xtask/src/test/suites.rs lists tests that do not exist: {stale:?}");
    Ok(())
}

fn any_of<'a>(tests: impl IntoIterator<Item = &'a Tests>) -> String {
    let filters: Vec<String> = tests.into_iter().map(prefix_filter).collect();
    if filters.is_empty() { "none()".to_owned() } else { format!("({})", filters.join(" or ")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::root;

    #[test]
    fn every_path_exists() {
        for path in SUITES.iter().flat_map(|suite| suite.paths) {
            assert!(root().join(path).exists(), "{path}");
        }
    }

    #[test]
    fn a_change_calls_for_the_suites_of_its_directories() {
        let names = |file| Vec::from_iter(SUITES.iter().filter(|suite| suite.covers(file)).map(|suite| suite.name));
        assert_eq!(names("control/store/src/lib.rs"), ["upgrade", "ha"]);
        assert_eq!(names("front/compose/src/lib.rs"), ["docker", "client"]);
        assert_eq!(names("control/storefront/lib.rs"), [""; 0]);
        assert_eq!(names("docs/README.md"), [""; 0]);
    }

    #[test]
    fn a_test_belongs_to_the_first_suite_that_lists_it() {
        let owners = |tests| Vec::from_iter(SUITES.iter().filter(|suite| suite.has(&tests)).map(|suite| suite.name));
        assert_eq!(owners((HA, "recovery::upgrade::machines")), ["upgrade"]);
        assert_eq!(owners((HA, "recovery::smoke::")), ["ha"]);
        assert_eq!(owners((E2E, "a_new_module::")), ["node"]);
    }

    #[test]
    fn the_main_tests_of_a_suite_are_its_own() {
        for suite in SUITES {
            suite.main.iter().for_each(|tests| assert!(suite.has(tests), "{tests:?}"));
        }
    }

    #[test]
    fn an_entry_without_tests_is_reported() {
        let error = check_entries(&[]).unwrap_err().to_string();
        assert!(error.contains("servers::smoke::"), "{error}");
    }
}
