//! Runs the programs of tests/bench and tests/e2e: the benchmarks, the training, the demo and the fault injectors.

use std::process::Command;

use anyhow::Result;

use crate::requirements::GIVEN_SERVER;
use crate::run::{self, step, target};
use crate::training::with_tools;
use crate::{base_images, clients, dashboard, docker, extensions, ha, ingress, monitoring, native, setup, testbox, vm};

/// Builds a release of some programs of tests/e2e, tests/simulation and the server. Cargo resolves features for the selected
/// packages, so selecting the same ones each time compiles their dependencies once.
pub(crate) fn build_test_programs(programs: &[&str]) -> Result<()> {
    build_release(&["corten", "corten-e2e", "corten-simulation"], programs)
}

fn build_release(packages: &[&str], programs: &[&str]) -> Result<()> {
    step("build the release binaries");
    let packages = packages.iter().flat_map(|package| ["--package", package]);
    let programs = programs.iter().flat_map(|program| ["--bin", program]);
    dashboard::cargo("build")?.arg("--release").args(packages).args(programs).run()
}

/// Runs a program against the server that the environment names, or else a release build. That is built with the program,
/// so that they share dependencies.
pub(crate) fn end_to_end(program: &str, words: &[&str]) -> Result<()> {
    let given = native::given_server()?;
    setup::machine()?;
    testbox::build()?;
    let programs = if given.is_some() { &[program][..] } else { &[program, "corten"] };
    if program == "bench" {
        // The measured server must not get the simulation's features.
        build_release(&["corten", "corten-bench"], programs)?;
    } else {
        build_test_programs(programs)?;
    }
    let release = target().join("release");
    let mut command = with_tools(&release.join(program))?;
    command.args(words);
    if let ("bench", Some(&"runtime")) = (program, words.first()) {
        command.envs(clients::runtimes()?);
    }
    if let ("bench", Some(&("docker" | "deploy"))) = (program, words.first()) {
        command.envs(docker::programs()?);
    }
    if program == "bench" && words.iter().any(|word| word.ends_with("wireguard")) {
        setup::packages(&["wireguard-go", "wireguard-tools"])?;
    }
    if let ("bench", Some(&"store")) = (program, words.first()) {
        command.env(ha::ETCD.variable, ha::etcd()?);
    }
    if let ("bench", Some(&("api" | "scheduler" | "workloads" | "extensions"))) = (program, words.first()) {
        command.envs(extensions::upstream()?);
    }
    if let ("bench", Some(&"dashboard")) = (program, words.first()) {
        setup::programs(&[("rg", "ripgrep")])?;
        command.envs(dashboard::browser()?);
    }
    if let ("bench", Some(&"ingress")) = (program, words.first()) {
        command.envs(ingress::peers()?);
    }
    if let ("bench", Some(&("backup" | "volumes"))) = (program, words.first()) {
        command.env("CORTEN_RESTIC", ha::restic()?).env("CORTEN_POSTGRES_IMAGE", base_images::postgres()?);
    }
    if program == "bench" && words.contains(&"--replicated") {
        setup::packages(&["postgresql"])?;
        command.env("CORTEN_VM_SYSTEM", vm::workers()?);
    }
    if program == "chaos" {
        command.env("CORTEN_DOCKER", docker::client_tools()?).env("CORTEN_POSTGRES_IMAGE", base_images::postgres()?);
        for client in [monitoring::ALERTMANAGER, monitoring::SMTP] {
            command.env(client.variable, (client.fetch)()?);
        }
    }
    if program == "demo" {
        command.env(base_images::VARIABLE, base_images::build()?);
    }
    step(program);
    run::run(command.env(GIVEN_SERVER, given.unwrap_or_else(|| release.join("corten"))))
}

/// Built with the features of the whole workspace, so that it shares its dependencies with [`end_to_end`].
pub(crate) fn simulate(words: &[&str]) -> Result<()> {
    build_test_programs(&["corten-simulation"])?;
    run::run(Command::new(target().join("release/corten-simulation")).args(words))
}
