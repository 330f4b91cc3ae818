//! The programs and the image that the tests of API extensions need, and `cargo xtask differential`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::base_images::{unpack_packages, write_archive};
use crate::download::{cached, conda, python};
use crate::requirements::{Client, E2E};
use crate::run::{run, step, target};
use crate::test_build::{Build, SERVER_TEST};
use crate::{clients, download, ha, requirements, setup};

/// The version of `python3` in the Debian suite of the base images.
const PYTHON_VERSION: &str = "3.11";

/// The operator that the tests of extensions run.
pub(crate) const CLIENTS: &[Client] = &[Client {
    variable: "CORTEN_KOPF_IMAGE",
    description: "Python and kopf",
    tests: &[(E2E, "extensions::helm::"), (E2E, "extensions::kopf::")],
    fetch: kopf_image,
}];

pub(crate) const KUBE_APISERVER: Client = Client {
    variable: "CORTEN_KUBE_APISERVER",
    description: "kube-apiserver",
    tests: &[(E2E, "ingress::id_tokens::")],
    fetch: || conda::program("kube-apiserver"),
};

/// Compares a debug build with kube-apiserver.
pub(crate) fn differential(words: &[&str]) -> Result<()> {
    setup::machine()?;
    step("build the binaries");
    download::cargo::install("cargo-nextest")?;
    // Cargo builds the programs of a package with its integration tests, and shares their dependencies with all tests.
    Build::only(&[SERVER_TEST, E2E])?;
    let mut command = Command::new(target().join("debug/differential"));
    command
        .args(words)
        .envs(upstream()?)
        .env("CORTEN_BIN", target().join("debug/corten"))
        .env("CORTEN_TESTBOX", target().join("testbox"))
        .env("CORTEN_KUBECTL", clients::kubectl()?);
    step("differential");
    run(&mut command)
}

/// Returns the environment variables for kube-apiserver, etcd and, if it is present, the reference data.
pub(crate) fn upstream() -> Result<Vec<(&'static str, PathBuf)>> {
    let mut variables = vec![(KUBE_APISERVER.variable, (KUBE_APISERVER.fetch)()?), (ha::ETCD.variable, ha::etcd()?)];
    variables.extend(requirements::reference_data().map(|directory| (requirements::REFERENCE_DATA, directory)));
    Ok(variables)
}

/// Returns the image `localhost/kopf:1`, Debian's Python with kopf, as an unpacked docker archive.
pub(crate) fn kopf_image() -> Result<PathBuf> {
    let directory = cached("kopf-image", &python::lock("kopf")?, |directory| {
        step("make the image of kopf");
        let root = directory.join("root");
        unpack_packages(&["python3"], &root)?;
        python::install_into(&root.join("usr/lib/python3/dist-packages"), "kopf", PYTHON_VERSION)?;
        write_archive(&root, "localhost/kopf:1", &["python3"], &directory.join("image"))?;
        Ok(fs::remove_dir_all(root)?)
    })?;
    Ok(directory.join("image"))
}
