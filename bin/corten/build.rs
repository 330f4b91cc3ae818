//! Records the Git commit for `corten version`. A build from a source archive can name it in `CORTEN_COMMIT`.

use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=CORTEN_COMMIT");
    let given = std::env::var_os("CORTEN_COMMIT").and_then(|commit| commit.into_string().ok());
    println!("cargo::rustc-env=CORTEN_BUILD_COMMIT={}", given.or_else(head).as_deref().unwrap_or("unknown"));
}

fn head() -> Option<String> {
    // Fails if the sources were unpacked inside another repository.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    for name in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Cargo would run this script in every build for a file that does not exist.
        if std::path::Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
