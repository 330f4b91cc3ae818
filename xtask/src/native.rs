//! Builds the server with the machine's own toolchain, for its architecture and its glibc.

use std::path::PathBuf;

use anyhow::Result;

use crate::run::{step, target};
use crate::{dashboard, setup};

/// Builds the release binary and returns its path.
pub(crate) fn server() -> Result<PathBuf> {
    setup::compiler()?;
    step("build the release binary");
    dashboard::cargo("build")?.args(["--release", "--locked", "--package", "corten"]).run()?;
    Ok(target().join("release/corten"))
}

#[cfg(test)]
mod tests {
    use crate::run::{Cargo, write};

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
        write(&manifest, MANIFEST, 0o644).unwrap();
        write(&directory.path().join("src/main.rs"), PROGRAM, 0o644).unwrap();
        let cargo = Cargo::new("run").args(["--release", "--manifest-path"]).arg(manifest);
        let printed = cargo.arg("--target-dir").arg(directory.path().join("target")).output().unwrap();
        assert_eq!(printed, "//a/b/", "RUSTFLAGS must include the flags of .cargo/config.toml");
    }
}
