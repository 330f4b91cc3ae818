//! Release artifacts: a tarball and a Debian package.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use sha2::{Digest, Sha256};

use crate::run::{output, root, run, step, target};
use crate::{cross, dashboard, setup};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Each shell, and where Debian keeps its completions below /usr/share.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/corten"),
    ("zsh", "zsh/vendor-completions/_corten"),
    ("fish", "fish/vendor_completions.d/corten.fish"),
];

/// Builds the release binary and returns its path.
pub(crate) fn binary() -> Result<PathBuf> {
    setup::compiler()?;
    step("build the release binary");
    dashboard::cargo("build")?.args(["--release", "--locked", "--package", "corten"]).run()?;
    Ok(target().join("release/corten"))
}

/// `cargo xtask dist`.
pub(crate) fn build_with_client() -> Result<()> {
    let directory = build()?.with_file_name("");
    // The server's packages need only Rust and a C compiler.
    if let Err(error) = cross::standard_library() {
        eprintln!("warning: the client is left out: {error:#}");
        return Ok(());
    }
    let client = directory.join(format!("corten-client-{VERSION}-{}", cross::LINUX));
    fs::copy(cross::build(cross::LINUX)?, &client)?;
    add_checksum(&client)
}

/// Builds the server's packages. Returns the path of the Debian package.
pub(crate) fn build() -> Result<PathBuf> {
    setup::programs(&[("dpkg-shlibdeps", "dpkg-dev")])?;
    let (binary, directory) = (binary()?, target().join("dist"));
    step("build the packages");
    let _ = fs::remove_dir_all(&directory);
    let staging = directory.join("staging");
    let (tarball, deb) = (tarball(&binary, &staging, &directory)?, deb(&binary, &staging, &directory)?);
    fs::remove_dir_all(staging)?;
    add_checksum(&tarball)?;
    add_checksum(&deb)?;
    Ok(deb)
}

/// Appends an artifact to the `SHA256SUMS` beside it, and prints its path.
fn add_checksum(artifact: &Path) -> Result<()> {
    let mut sums = fs::File::options().create(true).append(true).open(artifact.with_file_name("SHA256SUMS"))?;
    let name = artifact.file_name().unwrap_or_default().display();
    writeln!(sums, "{}  {name}", hex::encode(Sha256::digest(fs::read(artifact)?)))?;
    println!("{}", artifact.display());
    Ok(())
}

fn tarball(binary: &Path, staging: &Path, directory: &Path) -> Result<PathBuf> {
    let name = format!("corten-{VERSION}-linux-{}", std::env::consts::ARCH);
    let (tree, archive) = (staging.join(&name), directory.join(format!("{name}.tar.gz")));
    write(&tree.join("corten"), &fs::read(binary)?, 0o755)?;
    copy_manual(&tree)?;
    let options = ["--sort=name", "--owner=0", "--group=0", "--mode=go=rX", "-czf"];
    run(Command::new("tar").args(options).arg(&archive).arg("-C").arg(staging).arg(name))?;
    Ok(archive)
}

fn deb(binary: &Path, staging: &Path, directory: &Path) -> Result<PathBuf> {
    let tree = staging.join("debian/corten");
    write(&tree.join("usr/bin/corten"), &fs::read(binary)?, 0o755)?;
    copy_files("bin/host/systemd", &tree.join("lib/systemd/system"), 0o644)?;
    copy_files("xtask/deb", &tree.join("DEBIAN"), 0o755)?;
    copy_manual(&tree.join("usr/share/doc/corten"))?;
    for (shell, path) in COMPLETIONS {
        let script = output(Command::new(binary).args(["completion", shell]))?;
        write(&tree.join("usr/share").join(path), script.as_bytes(), 0o644)?;
    }
    // dpkg-shlibdeps only runs in a source package.
    fs::write(staging.join("debian/control"), "")?;
    let libraries =
        output(Command::new("dpkg-shlibdeps").current_dir(staging).arg("-O").arg(tree.join("usr/bin/corten")))?;
    let libraries = libraries.trim().strip_prefix("shlibs:Depends=").context("dpkg-shlibdeps found no libraries")?;
    let architecture = output(Command::new("dpkg").arg("--print-architecture"))?.trim().to_owned();
    let kibibytes = fs::metadata(binary)?.len() / 1024;
    let control = format!(
        "Package: corten
Version: {VERSION}
Architecture: {architecture}
Maintainer: The Corten project
Installed-Size: {kibibytes}
Depends: {libraries}, ca-certificates
Suggests: kubectl | kubernetes-client, apparmor, nfs-common
Section: admin
Priority: optional
Description: Kubernetes in one binary
 API server, controllers, scheduler, container runtime, networking and storage.
"
    );
    write(&tree.join("DEBIAN/control"), control.as_bytes(), 0o644)?;
    // The directories must not depend on the builder's umask.
    run(Command::new("chmod").args(["-R", "go=rX,g-s"]).arg(&tree))?;
    let package = directory.join(format!("corten_{VERSION}_{architecture}.deb"));
    run(Command::new("dpkg-deb").args(["--root-owner-group", "-Zgzip", "--build"]).arg(&tree).arg(&package))?;
    Ok(package)
}

fn copy_manual(to: &Path) -> Result<()> {
    for name in ["README.md", "CHANGELOG.md", "SECURITY.md", "LICENSE"] {
        write(&to.join(name), &fs::read(root().join(name))?, 0o644)?;
    }
    let notices = fs::read(dashboard::dist()?.join("licenses.md")).context("the dashboard has no licenses.md")?;
    write(&to.join("dashboard-licenses.md"), &notices, 0o644)?;
    for entry in fs::read_dir(root().join("docs"))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            let section = format!("docs/{}", entry.file_name().display());
            copy_files(&section, &to.join(&section), 0o644)?;
        }
    }
    copy_files("docs", &to.join("docs"), 0o644)
}

/// Copies the files of a directory of the repository, without its subdirectories.
fn copy_files(from: &str, to: &Path, mode: u32) -> Result<()> {
    for entry in fs::read_dir(root().join(from))? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            write(&to.join(entry.file_name()), &fs::read(entry.path())?, mode)?;
        }
    }
    Ok(())
}

fn write(path: &Path, content: &[u8], mode: u32) -> Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(path))
        .and_then(|()| fs::write(path, content))
        .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(mode)))
        .with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::Cargo;

    /// Most tests run unoptimized code, and would not notice if `.cargo/config.toml` lost its flag.
    #[test]
    fn a_release_build_passes_arguments_through_a_recursion() {
        const MANIFEST: &str = "package = { name = 'probe', edition = '2024' }\nworkspace = {}";
        const PROGRAM: &str = r#"
            fn descend(parent: &str, child: &str, names: &[&str]) {
                print!("{parent}/");
                if let [name, rest @ ..] = names {
                    descend(child, name, rest);
                }
            }
            fn main() {
                descend("", "", std::hint::black_box(&["a", "b", "c"]));
            }"#;
        let directory = tempfile::tempdir().unwrap();
        let manifest = directory.path().join("Cargo.toml");
        write(&manifest, MANIFEST.as_bytes(), 0o644).unwrap();
        write(&directory.path().join("src/main.rs"), PROGRAM.as_bytes(), 0o644).unwrap();
        let cargo = Cargo::new("run").args(["--release", "--manifest-path"]).arg(manifest);
        let printed = cargo.arg("--target-dir").arg(directory.path().join("target")).output().unwrap();
        assert_eq!(printed, "//a/b/", "RUSTFLAGS must include the flags of .cargo/config.toml");
    }
}
