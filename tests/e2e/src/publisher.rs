//! Signed releases of the program under test, and clusters that trust them.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::Result;
use corten_release::{Artifact, CHECKSUMS, Content, MANIFEST, Manifest, SIGNATURE, Server};
use corten_testkit::{Lan, Program, Sandbox};

use crate::cluster::TIMEOUT;

/// The version of the program under test.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
const PACKAGE_SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../xtask/release");

/// A signing key, and a directory for its releases.
pub struct Publisher {
    directory: PathBuf,
}

impl Publisher {
    /// Creates a key in a new directory.
    pub fn new(directory: &Path) -> Result<Self> {
        fs::create_dir(directory)?;
        let publisher = Self { directory: directory.to_owned() };
        shell(directory, "openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out private.pem")?;
        shell(directory, "openssl pkey -in private.pem -pubout -out public.pem")?;
        Ok(publisher)
    }

    /// Returns the file of the public key.
    #[must_use]
    pub fn key(&self) -> PathBuf {
        self.directory.join("public.pem")
    }

    /// Gives a machine its own installed binary, and its own copy of the key as [`trusted_key`].
    pub fn install(&self, host: &mut Sandbox) -> Result<()> {
        let installed = host.dir().join("bin/corten");
        fs::create_dir(host.dir().join("bin"))?;
        // An upgrade replaces the file by a rename, so a hard link is as safe as a copy.
        fs::hard_link(host.program(), &installed).or_else(|_| fs::copy(host.program(), &installed).map(drop))?;
        host.set_program(&installed);
        Ok(fs::copy(self.key(), trusted_key(host)).map(drop)?)
    }

    /// Installs and starts servers, and then workers on the other machines.
    pub fn start(&self, lan: &mut Lan, servers: usize, options: &[&str]) -> Result<()> {
        lan.hosts.iter_mut().try_for_each(|host| self.install(host))?;
        for (index, host) in lan.hosts.iter().enumerate() {
            let start = match index {
                0 => host.up().args(["--detach"]).args(options).timeout(3 * TIMEOUT),
                _ if index < servers => host.join_as_server(lan.server())?,
                _ => host.join(&lan.server().url()).args(["--token", lan.server().token(["create"]).run()?.trim()]),
            };
            start.args(["--release-key"]).args([trusted_key(host)]).run()?;
        }
        Ok(())
    }

    /// Publishes another build of `program`, and returns the release's directory.
    pub fn publish_build(&self, commit: &str, program: &Path) -> Result<PathBuf> {
        self.build(commit, program).and_then(|()| self.publish(commit, |_| {}))
    }

    /// Like [`Self::publish_build`], with a Debian package that has the binary and the real package's scripts.
    pub fn publish_package(&self, commit: &str, program: &Path) -> Result<PathBuf> {
        self.build(commit, program)?;
        let directory = self.directory.join(commit);
        let script = format!(
            "mkdir -p deb/DEBIAN deb/usr/bin
            ln corten/corten deb/usr/bin
            install {PACKAGE_SCRIPTS}/postinst deb/DEBIAN
            printf '%s\\n' 'Package: corten' 'Version: {VERSION}+{commit}' 'Architecture: all' 'Maintainer: -' \
                'Description: -' >deb/DEBIAN/control
            dpkg-deb -Zgzip -z1 --build deb corten.deb"
        );
        shell(&directory, &script)?;
        let package = artifact(&directory, "corten.deb")?;
        self.publish(commit, |manifest| manifest.servers.values_mut().for_each(|it| it.deb = Some(package.clone())))
    }

    /// Publishes a program that prints its version, and runs `script` for all other commands.
    pub fn publish_script(&self, commit: &str, script: &str, change: impl FnOnce(&mut Manifest)) -> Result<PathBuf> {
        let binary = self.binary(commit)?;
        let version = format!("[ \"$1\" = version ] && exec echo '{{\"version\": \"{VERSION}\"}}'");
        fs::write(&binary, format!("#!/bin/sh\n{version}\n{script}\n"))?;
        fs::set_permissions(&binary, fs::Permissions::from_mode(0o755))?;
        self.publish(commit, change)
    }

    /// Returns the path of a release's unpacked binary.
    pub fn binary(&self, commit: &str) -> Result<PathBuf> {
        let tree = self.directory.join(commit).join("corten");
        fs::create_dir_all(&tree)?;
        Ok(tree.join("corten"))
    }

    fn build(&self, commit: &str, program: &Path) -> Result<()> {
        let binary = self.binary(commit)?;
        Program::new(["strip", "-o"]).args([&binary, program]).run()?;
        Ok(File::options().append(true).open(&binary)?.write_all(commit.as_bytes())?)
    }

    fn publish(&self, commit: &str, change: impl FnOnce(&mut Manifest)) -> Result<PathBuf> {
        let directory = self.directory.join(commit);
        shell(&directory, "tar -I 'gzip -1' -cf corten.tar.gz corten")?;
        let server = Server {
            binary: Content::of(File::open(self.binary(commit)?)?)?,
            glibc: "2.28".to_owned(),
            archive: artifact(&directory, "corten.tar.gz")?,
            deb: None,
            rpm: None,
        };
        let servers = [(std::env::consts::ARCH.to_owned(), server)].into();
        let mut manifest =
            Manifest { format: Manifest::FORMAT, version: VERSION.into(), commit: commit.into(), servers };
        change(&mut manifest);
        fs::write(directory.join(MANIFEST), serde_json::to_vec(&manifest)?)?;
        shell(&directory, &format!("sha256sum {MANIFEST} *.gz > {CHECKSUMS}"))?;
        shell(&directory, &format!("openssl dgst -sha256 -sign ../private.pem -out {SIGNATURE} {CHECKSUMS}"))?;
        Ok(directory)
    }
}

/// Returns a machine's `--release-key`.
#[must_use]
pub fn trusted_key(host: &Sandbox) -> PathBuf {
    host.dir().join("release-key.pem")
}

fn artifact(directory: &Path, name: &str) -> Result<Artifact> {
    Ok(Artifact { name: name.to_owned(), content: Content::of(File::open(directory.join(name))?)? })
}

fn shell(directory: &Path, script: &str) -> Result<()> {
    Program::new(["env", "-C"]).args([directory]).args(["sh", "-ec", script]).timeout(3 * TIMEOUT).run().map(drop)
}
