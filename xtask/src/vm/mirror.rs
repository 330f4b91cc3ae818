//! A registry mirror with an nginx image, both built from Debian's packages.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use serde_json::{Value, json};

use super::bootstrap;
use crate::architecture::Architecture;
use crate::download::debian;
use crate::run::{Background, output, run, target, wait_for};

pub(super) const PORT: u16 = 5000;
const SUITE: &str = "bookworm";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

fn directory(architecture: Architecture) -> PathBuf {
    target().join(format!("vm/mirror-{architecture}"))
}

fn registry() -> Result<PathBuf> {
    debian::file("docker-registry", SUITE, "usr/bin/docker-registry")
}

/// Downloads everything that [`serve`] needs.
pub(super) fn prepare(architecture: Architecture) -> Result<()> {
    registry()?;
    let layer = directory(architecture).join("nginx.tar");
    if layer.with_extension("tar.gz").exists() {
        return Ok(());
    }
    let _ = fs::remove_dir_all(directory(architecture));
    fs::create_dir_all(directory(architecture))?;
    let options = [
        "--variant=essential",
        "--include=nginx",
        "--dpkgopt=path-exclude=/usr/share/locale/*",
        // As in the official image.
        "--customize-hook=ln -sf /dev/stdout \"$1/var/log/nginx/access.log\"",
        "--customize-hook=ln -sf /dev/stderr \"$1/var/log/nginx/error.log\"",
    ];
    bootstrap::run(SUITE, architecture, &options, &layer)?;
    run(Command::new("gzip").args(["--fast", "--keep"]).arg(layer))
}

/// Starts the registry on the loopback interface and pushes `library/nginx:latest`.
pub(super) fn serve(architecture: Architecture) -> Result<Background> {
    let path = |name: &str| directory(architecture).join(name);
    let settings = json!({
        "version": "0.1",
        "http": {"addr": format!("127.0.0.1:{PORT}")},
        "storage": {"filesystem": {"rootdirectory": path("storage")}},
    });
    fs::write(path("registry.yaml"), settings.to_string())?;
    let server = Background::start(Command::new(registry()?).arg("serve").arg(path("registry.yaml")), &path("log"))?;
    wait_for("the registry", Duration::from_secs(30), || output(&mut curl(&format!("http://127.0.0.1:{PORT}/v2/"))))?;

    let config = json!({
        "architecture": architecture.debian(),
        "os": "linux",
        "config": {"Cmd": ["nginx", "-g", "daemon off;"], "Env": ["PATH=/usr/sbin:/usr/bin:/sbin:/bin"], "StopSignal": "SIGQUIT"},
        "rootfs": {"type": "layers", "diff_ids": [digest(&path("nginx.tar"))?]},
    });
    fs::write(path("config.json"), config.to_string())?;
    let repository = format!("http://127.0.0.1:{PORT}/v2/library/nginx");
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST,
        "config": push(&repository, &path("config.json"), "application/vnd.oci.image.config.v1+json")?,
        "layers": [push(&repository, &path("nginx.tar.gz"), "application/vnd.oci.image.layer.v1.tar+gzip")?],
    });
    let put = ["-XPUT", "-H", &format!("Content-Type: {MANIFEST}"), "-d", &manifest.to_string()];
    output(curl(&format!("{repository}/manifests/latest")).args(put))?;
    Ok(server)
}

/// Uploads a blob and returns its descriptor.
fn push(repository: &str, file: &Path, media_type: &str) -> Result<Value> {
    let location = output(curl(&format!("{repository}/blobs/uploads/")).args(["-XPOST", "-w", "%header{location}"]))?;
    let digest = digest(file)?;
    output(curl(&format!("{location}&digest={digest}")).arg("-T").arg(file))?;
    Ok(json!({"mediaType": media_type, "digest": digest, "size": fs::metadata(file)?.len()}))
}

fn digest(file: &Path) -> Result<String> {
    let line = output(Command::new("sha256sum").stdin(fs::File::open(file)?))?;
    Ok(format!("sha256:{}", line.split_whitespace().next().unwrap_or_default()))
}

pub(super) fn curl(url: &str) -> Command {
    let mut curl = Command::new("curl");
    curl.args(["--fail", "--silent", "--show-error", "--noproxy", "*", "--max-time", "60", url]);
    curl
}
