//! Development tasks. `cargo xtask` lists them.

mod architecture;
mod base_images;
mod bench;
mod clients;
mod cross;
mod dashboard;
mod dist;
mod docker;
mod download;
mod extensions;
mod fuzz;
mod ha;
mod ingress;
mod lint;
mod manual;
mod metadata;
mod monitoring;
mod native;
mod pgo;
mod requirements;
mod run;
mod setup;
mod test;
mod test_build;
mod testbox;
mod tidy;
mod training;
mod up;
mod upgrade;
mod vm;

use anyhow::{Context, Result, bail};

const USAGE: &str = "usage: cargo xtask COMMAND
  up [OPTIONS]    build the server quickly, install it and kubectl in /usr/local/bin, and start a cluster on this machine
  dist [--target T]... [--key FILE]
                  build and sign a release in target/dist: packages, clients and install.sh; `dist --help` has more
  client [PLATFORM]
                  build the client in target/client-dist for linux-x86_64, linux-aarch64, macos-aarch64,
                  windows-x86_64, or all
  demo            install missing tools, build a release, run the demo scenario, print its timeline, tear down
  setup [SUITE]   install and download what `test` or a suite needs, and list the tests that would be skipped
  test [--no-skip]
                  install missing tools, run the checks, the unit tests, and the main path of every feature end to end;
                  with --no-skip, fail if root, a client or the reference data is unavailable
  test [-p CRATE]... [FILTER]...
                  build and run only the tests of these crates, or those of any suite whose names contain a FILTER
  test --changed [REV]
                  also run the suites of the files that have changed since REV (default: the upstream branch)
  test --all [--resume]
                  also run every suite but vm, replicated and soak; --resume omits those that have passed, unless a
                  later change calls for them
  vm [install [SYSTEM [RELEASE]] | node | FILTER]
                  in emulated Debian servers: install a release, follow the README and add a worker, then run the node's
                  tests; SYSTEM is debian-12 (the default), debian-13 or debian-13-arm64, and RELEASE a directory
  docker [FILTER] test builds, the Docker API, the registry and compose with the real clients, and compare with dockerd
  network [FILTER]
                  test pod networking, Services, policies, firewalls and workers
  api [FILTER]    test kubectl, the SDKs, operators, workloads and generated API requests
  node [FILTER]   test pods, volumes, images, containerd and the commands of a machine
  release [FILTER]
                  test the training of the server, and linking with Zig
  long [FILTER]   run the four suites above
  ha [FILTER]     test several servers, external etcd, the etcd API, backup and repair
  monitoring [FILTER]
                  test the dashboard in Chromium, `why`, metrics history, log search and history
  ingress [FILTER]
                  test the ingress proxy, Gateway API, automatic HTTPS and sign-in
  differential [--show] [FILTER]
                  send the requests of tests/e2e/differential to kube-apiserver and to Corten, and compare the responses
  upgrade [FILTER]
                  build the releases from the git history, and test the upgrade of their clusters to this checkout
  bench NAME      run a benchmark with a release build and print its medians; `bench --help` lists them;
                  with CORTEN_BIN=FILE, it, `soak`, `replicated`, `vm node` and `vm bench` run that program instead
  vm storage      test the images of volumes in the virtual machine, without a release build
  replicated      test replicated volumes, through faults of emulated machines
  vm bench        measure the overlay with the kernel's WireGuard, in the virtual machine
  soak [--minutes N]
                  churn pods, Services, custom resources and builds with corten limited to 256 MiB, and check that its
                  memory, descriptors and disk use stay flat
  chaos [--seconds N] [--seed S] [--stale-reads | --only api|application|alerts | --faults NAMES]
                  inject faults into three servers under load, and check that requests are linearizable, watches
                  complete, an application available and each lasting fault reported once; with --stale-reads, bypass
                  the read barrier and expect a violation
  storm [--kills N] [--seed S]
                  kill -9 corten, supervisors and containers at random, and check that nothing is lost or leaked
  fuzz [S] [NAME] run the fuzzers of fuzz/, or those named, for S seconds each (default: 60)
  sim [--seeds N] [--first S] | sim --seed S --trace
                  simulate the control plane, or replay a seed: docs/internals/simulation.md
  dashboard       build the dashboard's web application, and print its directory
  manual [--check]
                  check the links of the documentation, and build docs/ with mdBook in target/manual
  testbox         build the test application's images: target/testbox/*.tar
  base-images     make the base images of examples/ from Debian packages, and print their directory
  tidy            check the layering of the crates and of their modules, and their test targets
  deny [advisories]
                  check licences, sources and duplicates of all dependencies, or download and check their advisories";

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    match words.as_slice() {
        ["up", options @ ..] => up::start(options),
        ["dist", options @ ..] => dist::run(options),
        ["client", platforms @ ..] => cross::clients(platforms),
        ["demo"] => bench::end_to_end("demo", &[]),
        ["setup"] => test::set_up(None),
        ["setup", name] => test::set_up(Some(name)),
        ["test", arguments @ ..] => test::run(arguments),
        ["vm", filters @ ..] => vm::test(filters),
        ["differential", words @ ..] => extensions::differential(words),
        ["bench", words @ ..] if !words.is_empty() => bench::end_to_end("bench", words),
        ["soak", ..] => bench::end_to_end("bench", &words),
        ["chaos", words @ ..] => bench::end_to_end("chaos", words),
        ["storm", words @ ..] => bench::end_to_end("storm", words),
        ["fuzz", words @ ..] => fuzz::run(words),
        ["sim", words @ ..] => bench::simulate(words),
        ["dashboard"] => dashboard::dist().map(|directory| println!("{}", directory.display())),
        ["manual"] => manual::build(),
        ["manual", "--check"] => manual::check(),
        ["testbox"] => testbox::build(),
        ["base-images"] => base_images::build().map(|directory| println!("{}", directory.display())),
        ["tidy"] => tidy::check(),
        ["deny"] => test::deny(&["bans", "licenses", "sources"]),
        ["deny", "advisories"] => test::deny(&["advisories"]),
        [name, filters @ ..] => test::run_suite(name, filters).context(USAGE)?,
        [] => bail!("{USAGE}"),
    }
}
