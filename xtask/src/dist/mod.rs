//! `cargo xtask dist`: builds a release, whose format is that of `corten-release`.

mod dependencies;
mod directory;
mod documents;
mod notices;
mod options;
mod packages;
mod program;
mod sbom;
mod signature;
#[cfg(test)]
mod tests;

use std::path::Path;

use anyhow::Result;

use self::directory::Directory;
use self::documents::Documents;
use self::options::{Glibc, Options, Target};
use self::program::Program;
use self::signature::Key;
pub(crate) use self::signature::generate_key;
use crate::run::step;
use crate::{cross, native, setup};

/// Builds a release with the options of the command line.
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    if arguments.iter().any(|word| ["--help", "-h"].contains(word)) {
        println!("{}", options::USAGE);
        return Ok(());
    }
    build(&Options::parse(arguments)?, Documents::generate)
}

fn build(options: &Options, documents: impl FnOnce(&Path) -> Result<Documents>) -> Result<()> {
    setup::programs(&[("openssl", "openssl")])?;
    if options.has_server() {
        setup::programs(&[("dpkg-deb", "dpkg"), ("readelf", "binutils"), ("rpmbuild", "rpm")])?;
    }
    // Both can refuse, and do so before the long build.
    let key = options.key.as_deref().map(Key::open).transpose()?;
    let mut directory = Directory::create(&options.out)?;
    for part in &options.merge {
        directory.merge(part)?;
    }
    let mut servers = Vec::new();
    for (target, given) in &options.targets {
        match *target {
            Target::Server(architecture) => {
                let path = match (given, &options.glibc) {
                    (Some(path), _) => path.clone(),
                    (None, Glibc::OfProgram) if options.uses_pgo => native::optimized_server()?,
                    (None, Glibc::OfProgram) => native::server()?,
                    (None, Glibc::Floor(version)) => {
                        cross::server(architecture, &version.to_string(), options.uses_pgo)?
                    }
                };
                servers.push(Program::inspect(&path, architecture, options.glibc)?);
            }
            Target::Client(platform) => {
                directory.add_client(platform, given.clone().map_or_else(|| cross::client(platform), Ok)?);
            }
        }
    }
    if options.has_server() {
        let staging = directory.staging()?;
        let documents = documents(&staging.path().join("documents"))?;
        for program in &servers {
            step(format!("build the packages for {}", program.architecture));
            let server = packages::build(program, &documents, staging.path(), directory.path())?;
            directory.add_server(program, server)?;
        }
        directory.add_documents(&documents)?;
    }
    directory.finish(key.as_ref())?;
    println!("{}", options.out.display());
    if key.is_none() {
        eprintln!(
            "warning: the release is UNSIGNED, so install.sh and `corten upgrade` refuse it. Install its packages by \
             hand, or sign it: cargo xtask dist --merge {0} --out {0} --key FILE",
            options.out.display()
        );
    }
    Ok(())
}
