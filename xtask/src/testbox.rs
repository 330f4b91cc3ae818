//! Builds the test application as a static binary and packs it into images.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::run::{Cargo, step, target};

const TARGET: &str = "x86_64-unknown-linux-gnu";

/// Names and versions of the images, and what they run.
const IMAGES: [(&str, &str, &[&str]); 3] = [
    ("testbox", "v1", &["/testbox"]),
    ("testbox", "v2", &["/testbox"]),
    // Holds a pod's namespaces, for runtimes that use a pause container.
    ("pause", "v1", &["/testbox", "sleep"]),
];

/// Writes the binary and the images to `target/testbox`, as docker archives such as `testbox-v1.tar`
/// (localhost/testbox:v1).
pub(crate) fn build() -> Result<()> {
    step("build the test images");
    let build = target().join("testbox-build");
    Cargo::new("build")
        .args(["--release", "-p", "testbox", "--target", TARGET, "--target-dir"])
        .arg(&build)
        .arg(format!("--config=target.{TARGET}.rustflags=['-Ctarget-feature=+crt-static']"))
        .run()?;
    let binary = fs::read(build.join(TARGET).join("release/testbox")).context("the testbox binary is missing")?;
    let dir = target().join("testbox");
    fs::create_dir_all(&dir)?;
    // Tests also run it outside containers.
    fs::copy(build.join(TARGET).join("release/testbox"), dir.join("testbox"))?;
    for (name, version, command) in IMAGES {
        let path = dir.join(format!("{name}-{version}.tar"));
        let bytes = archive(&binary, (name, version), command)?;
        if fs::read(&path).is_ok_and(|existing| existing == bytes) {
            continue;
        }
        write_atomically(&path, &bytes)?;
        println!("{}", path.display());
    }
    Ok(())
}

fn write_atomically(path: &Path, bytes: &[u8]) -> Result<()> {
    let temporary = path.with_extension("tmp");
    fs::write(&temporary, bytes)?;
    fs::rename(&temporary, path).with_context(|| format!("cannot write {}", path.display()))
}

/// An entry of a tar archive.
pub(crate) enum Item<'a> {
    File(&'a str, &'a [u8], u32),
    Dir(&'a str, u32),
    /// A symlink: name and target.
    Link(&'a str, &'a str),
}

fn archive(binary: &[u8], (name, version): (&str, &str), command: &[&str]) -> Result<Vec<u8>> {
    let items = [
        Item::Dir("etc/", 0o755),
        Item::File("etc/passwd", b"root:x:0:0:root:/:/testbox\napp:x:1000:1000:app:/:/testbox\n", 0o644),
        Item::File("etc/group", b"root:x:0:\napp:x:1000:\nextra:x:2000:app\n", 0o644),
        Item::File("testbox", binary, 0o755),
        Item::Link("tar", "testbox"),
        Item::Dir("tmp/", 0o1777),
    ];
    let config = json!({
        "Entrypoint": command,
        "Env": ["PATH=/", format!("TESTBOX_VERSION={version}")],
        "ExposedPorts": {"8080/tcp": {}},
    });
    image_archive(&format!("localhost/{name}:{version}"), &items, &config)
}

/// Returns a docker archive with one layer and this run configuration.
pub(crate) fn image_archive(name: &str, items: &[Item<'_>], run_config: &serde_json::Value) -> Result<Vec<u8>> {
    let layer = pack(items)?;
    let config = json!({
        "architecture": "amd64",
        "os": "linux",
        "created": "2026-11-01T00:00:00Z",
        "config": run_config,
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", hex::encode(Sha256::digest(&layer)))]},
        "history": [{"created": "2026-11-01T00:00:00Z", "created_by": "cargo xtask testbox"}],
    })
    .to_string();
    let manifest = json!([{
        "Config": "config.json",
        "RepoTags": [name],
        "Layers": ["layer.tar"],
    }])
    .to_string();
    pack(&[
        Item::File("config.json", config.as_bytes(), 0o644),
        Item::File("layer.tar", &layer, 0o644),
        Item::File("manifest.json", manifest.as_bytes(), 0o644),
    ])
}

/// Builds a reproducible tar archive.
fn pack(items: &[Item<'_>]) -> Result<Vec<u8>> {
    let mut builder = tar::Builder::new(Vec::new());
    for item in items {
        let (name, bytes, mode, kind) = match item {
            Item::File(name, bytes, mode) => (name, *bytes, mode, tar::EntryType::Regular),
            Item::Dir(name, mode) => (name, &[][..], mode, tar::EntryType::Directory),
            Item::Link(name, _) => (name, &[][..], &0o777, tar::EntryType::Symlink),
        };
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(kind);
        if let Item::Link(_, target) = item {
            header.set_link_name(target)?;
        }
        header.set_mode(*mode);
        header.set_size(bytes.len() as u64);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1_793_491_200);
        builder.append_data(&mut header, name, bytes)?;
    }
    Ok(builder.into_inner()?)
}
