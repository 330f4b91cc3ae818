//! The tarball, the Debian package and the RPM package of a server.
//!
//! All use gzip, which the oldest supported dpkg and rpm can read.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use anyhow::{Context, Result};
use corten_release::{Artifact, Content, Server};

use super::documents::Documents;
use super::program::Program;
use crate::run::{output, root, write};

const SUMMARY: &str = "Kubernetes in one binary";
const DESCRIPTION: &str = "API server, controllers, scheduler, container runtime, networking and storage.";
/// The scripts in `xtask/release`, by their names in a Debian package, and their sections in an RPM spec.
const SCRIPTS: [(&str, &str); 3] = [("postinst", "%post"), ("prerm", "%preun"), ("postrm", "%postun")];

/// Writes the three files to `out`, and returns their entry in the manifest.
pub(super) fn build(program: &Program, documents: &Documents, staging: &Path, out: &Path) -> Result<Server> {
    let staging = staging.join(program.architecture.to_string());
    let packager = Packager { program, documents, staging: &staging, out };
    let [archive, deb, rpm] = thread::scope(|scope| {
        let packager = &packager;
        [Packager::tarball, Packager::deb, Packager::rpm]
            .map(|build| scope.spawn(move || artifact(&build(packager)?)))
            .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    Ok(Server {
        binary: Content::of(File::open(&program.path)?)?,
        glibc: program.glibc.to_string(),
        archive: archive?,
        deb: Some(deb?),
        rpm: Some(rpm?),
    })
}

fn artifact(path: &Path) -> Result<Artifact> {
    let name = path.file_name().unwrap_or_default().display().to_string();
    Ok(Artifact { name, content: Content::of(File::open(path)?)? })
}

struct Packager<'a> {
    program: &'a Program,
    documents: &'a Documents,
    staging: &'a Path,
    out: &'a Path,
}

impl Packager<'_> {
    /// Its directory has the name of the file, which install.sh relies on.
    fn tarball(&self) -> Result<PathBuf> {
        let name = format!("corten-{}-linux-{}", self.program.version, self.program.architecture);
        let tree = self.staging.join(&name);
        self.documents.copy_to(&tree)?;
        self.copy_program(&tree.join("corten"))?;
        let archive = self.out.join(format!("{name}.tar.gz"));
        let options = ["--sort=name", "--owner=0", "--group=0", "--mode=go=rX,g-s", "-czf"];
        output(Command::new("tar").args(options).arg(&archive).arg("-C").arg(self.staging).arg(name))?;
        Ok(archive)
    }

    fn deb(&self) -> Result<PathBuf> {
        let Program { version, glibc, .. } = self.program;
        let tree = self.staging.join("deb");
        for (name, _) in SCRIPTS {
            write(&tree.join("DEBIAN").join(name), script(name)?, 0o755)?;
        }
        let architecture = self.program.architecture.debian();
        let libraries = if self.uses_libgcc()? { ", libgcc-s1" } else { "" };
        // The certificates are not a dependency, so that dpkg can install the package on a machine without a network.
        let control = format!(
            "Package: corten
Version: {}
Architecture: {architecture}
Maintainer: The Corten project
Installed-Size: {}
Depends: libc6 (>= {glibc}){libraries}
Recommends: btrfs-progs, ca-certificates
Suggests: kubectl | kubernetes-client, apparmor, nfs-common
Section: admin
Priority: optional
Description: {SUMMARY}
 {DESCRIPTION}
",
            self.package_version(),
            fs::metadata(&self.program.path)?.len() / 1024
        );
        write(&tree.join("DEBIAN/control"), control, 0o644)?;
        self.fill(&tree, "lib/systemd/system", "vendor-completions")?;
        let package = self.out.join(format!("corten_{version}_{architecture}.deb"));
        let options = ["--root-owner-group", "-Zgzip", "-z6", "--build"];
        output(Command::new("dpkg-deb").args(options).arg(&tree).arg(&package))?;
        Ok(package)
    }

    fn rpm(&self) -> Result<PathBuf> {
        let Program { version, glibc, architecture, .. } = self.program;
        let top = self.staging.join("rpm");
        let tree = top.join("tree");
        self.fill(&tree, "usr/lib/systemd/system", "site-functions")?;
        let name = format!("corten-{version}-1.{architecture}.rpm");
        let libraries = if self.uses_libgcc()? { ", libgcc" } else { "" };
        // Without `__os_install_post`, rpmbuild does not strip the program.
        let mut spec = format!(
            "%global __os_install_post %{{nil}}
%global debug_package %{{nil}}
%global _build_id_links none
%global _binary_payload w6.gzdio
%global _buildhost localhost
Name: corten
Version: {}
Release: 1
Summary: {SUMMARY}
License: Apache-2.0
AutoReqProv: no
Requires: glibc >= {glibc}{libraries}
Recommends: btrfs-progs, ca-certificates

%description
{DESCRIPTION}

%install
cp -al '{}/.' '%{{buildroot}}'

%files
%defattr(-, root, root, -)
/usr/bin/corten
/usr/lib/systemd/system/*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
/usr/share/doc/corten
",
            self.package_version(),
            tree.display()
        );
        for (name, section) in SCRIPTS {
            spec += &format!("\n{section}\n{}", script(name)?.replace('%', "%%"));
        }
        write(&top.join("corten.spec"), spec, 0o644)?;
        let mut rpmbuild = Command::new("rpmbuild");
        rpmbuild.args(["-bb", "--quiet", "--target", &format!("{architecture}-linux")]);
        for (name, path) in [("_topdir", top.as_path()), ("_tmppath", &top), ("_dbpath", &top), ("_rpmdir", self.out)] {
            rpmbuild.arg("--define").arg(format!("{name} {}", path.display()));
        }
        output(rpmbuild.arg("--define").arg(format!("_rpmfilename {name}")).arg(top.join("corten.spec")))?;
        Ok(self.out.join(name))
    }

    /// Writes the files that both packages install. Distributions differ in the directories of units and of zsh.
    fn fill(&self, tree: &Path, units: &str, zsh: &str) -> Result<()> {
        self.copy_program(&tree.join("usr/bin/corten"))?;
        self.documents.copy_to(&tree.join("usr/share/doc/corten"))?;
        for entry in fs::read_dir(root().join("bin/host/systemd"))? {
            let entry = entry?;
            write(&tree.join(units).join(entry.file_name()), fs::read(entry.path())?, 0o644)?;
        }
        for (shell, path) in [
            ("bash", "bash-completion/completions/corten"),
            ("zsh", &format!("zsh/{zsh}/_corten")),
            ("fish", "fish/vendor_completions.d/corten.fish"),
        ] {
            write(&tree.join("usr/share").join(path), self.program.completion(shell)?, 0o644)?;
        }
        // The directories must not depend on the builder's umask.
        output(Command::new("chmod").args(["-R", "go=rX,g-s"]).arg(tree)).map(drop)
    }

    fn copy_program(&self, to: &Path) -> Result<()> {
        output(Command::new("install").arg("-D").arg(&self.program.path).arg(to)).map(drop)
    }

    /// gcc links the unwinder dynamically, and Zig statically.
    fn uses_libgcc(&self) -> Result<bool> {
        Ok(output(Command::new("readelf").arg("--dynamic").arg(&self.program.path))?.contains("[libgcc_s.so"))
    }

    /// For dpkg and rpm, it is a tilde that sorts a pre-release before its release.
    fn package_version(&self) -> String {
        self.program.version.replace('-', "~")
    }
}

fn script(name: &str) -> Result<String> {
    fs::read_to_string(root().join("xtask/release").join(name)).with_context(|| format!("cannot read {name}"))
}
