//! The programs and the image that the tests of API extensions need, and `cargo xtask differential`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::base_images::{unpack_packages, write_archive};
use crate::clients::{self, Client, conda};
use crate::requirements::E2E;
use crate::run::{run, step, target};
use crate::{dashboard, ha, requirements, setup};

const KOPF: &str = "kopf==1.45.2";
/// The version of `python3` in the Debian suite of the base images.
const PYTHON_VERSION: &str = "3.11";

pub(crate) const KUBE_APISERVER: Client = Client {
    variable: "CORTEN_KUBE_APISERVER",
    description: "kube-apiserver",
    tests: &[(E2E, "ingress::id_tokens::")],
    fetch: || conda("kubernetes-server=1.34.3", "kube-apiserver"),
};

/// Compares a debug build with kube-apiserver.
pub(crate) fn differential(words: &[&str]) -> Result<()> {
    setup::machine()?;
    step("build the binaries");
    dashboard::cargo("build")?.args(["--workspace", "--bin", "corten", "--bin", "differential"]).run()?;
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
    let directory = target().join("clients/kopf-image");
    let (archive, work, stamp) = (directory.join("image"), directory.join("work"), directory.join("version"));
    if fs::read_to_string(&stamp).is_ok_and(|made| made == KOPF) {
        return Ok(archive);
    }
    step(format!("make the image of {KOPF}"));
    if directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    let root = work.join("root");
    unpack_packages(&work.join("apt"), "python3", &root)?;
    let mut pip = Command::new(clients::virtual_environment("pip", &["pip"])?);
    pip.args(["-m", "pip", "install", "-q", "--only-binary=:all:", "--python-version", PYTHON_VERSION, "--target"]);
    run(pip.arg(root.join("usr/lib/python3/dist-packages")).arg(KOPF))?;
    write_archive(&root, "localhost/kopf:1", &["python3"], &archive)?;
    fs::remove_dir_all(work)?;
    fs::write(stamp, KOPF)?;
    Ok(archive)
}
