//! Embeds the web application: the directory that `CORTEN_DASHBOARD_DIST` names, or else a build of `web`.

mod node;
mod npm;

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::{env, fs};

use flate2::Compression;
use flate2::write::GzEncoder;

const DIST: &str = "CORTEN_DASHBOARD_DIST";

fn main() -> io::Result<()> {
    let out = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default());
    println!("cargo::rerun-if-env-changed={DIST}");
    let source = match env::var_os(DIST).map(PathBuf::from) {
        Some(dist) if dist.is_absolute() && dist.join("index.html").is_file() => {
            println!("cargo::rerun-if-changed={}", dist.display());
            embed(&dist, &out)?
        }
        Some(dist) => {
            println!("cargo::error={DIST} is {dist:?}, which is not the absolute path of a directory with index.html");
            return Ok(());
        }
        None => match npm::build(Path::new("web"), &out)? {
            Ok(dist) => embed(&dist, &out)?,
            Err(failure) => omit(&failure, &out),
        },
    };
    fs::write(out.join("application.rs"), source)
}

/// Compresses the files, and returns the source of an `Application`.
fn embed(dist: &Path, out: &Path) -> io::Result<String> {
    let mut files = Vec::new();
    if dist.join("assets").is_dir() {
        list(&dist.join("assets"), "", &mut files)?;
    }
    files.extend(Some(("licenses.md".to_owned(), dist.join("licenses.md"))).filter(|(_, path)| path.is_file()));
    files.sort();
    let mut assets = String::new();
    for (number, (name, path)) in files.iter().enumerate() {
        let compressed = out.join(format!("{number}.gz"));
        let mut encoder = GzEncoder::new(fs::File::create(&compressed)?, Compression::best());
        encoder.write_all(&fs::read(path)?)?;
        encoder.finish()?;
        let _ = writeln!(assets, "({name:?}, include_bytes!({compressed:?})),");
    }
    let index = fs::read_to_string(dist.join("index.html"))?;
    Ok(format!("Application::Built {{ index: {index:?}, assets: &[{assets}] }}"))
}

fn list(directory: &Path, prefix: &str, files: &mut Vec<(String, PathBuf)>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = format!("{prefix}{}", entry.file_name().display());
        if entry.path().is_dir() {
            list(&entry.path(), &format!("{name}/"), files)?;
        } else {
            files.push((name, entry.path()));
        }
    }
    Ok(())
}

/// Warns that the dashboard is left out, and returns the source of an `Application` that says why.
fn omit(npm::Failure { problem, remedy, log }: &npm::Failure, out: &Path) -> String {
    let reason = format!(
        "corten was built without the dashboard, because {problem}. {remedy}, then build it again (`cargo install` \
         needs --force)"
    );
    // The log can contain paths and addresses of this machine, so it is not embedded.
    for line in log.iter().chain([&reason]) {
        println!("cargo::warning={line}");
    }
    // This file never exists, so the next build tries again.
    println!("cargo::rerun-if-changed={}", out.join("retry").display());
    format!("Application::Missing({reason:?})")
}
