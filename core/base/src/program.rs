//! The programs that corten starts from its own binary or from the embedded shim.
//!
//! A binary learns from `argv[0]` which of them it is. To add one, declare a [`Program`] beside its main function, and
//! list both in `bin/host/src/invocation.rs`.

use std::ffi::OsStr;
use std::fmt;
use std::path::Path;
use std::process::Command;

/// The binary of this process, even if an upgrade has replaced or deleted its file.
pub const THIS_BINARY: &str = "/proc/self/exe";

/// The declaration of a program.
#[derive(Clone, Copy)]
pub struct Program {
    /// Its `argv[0]`, which identifies it in process listings.
    pub name: &'static str,
    is_detached: bool,
}

impl Program {
    /// The command line, which includes the cluster process.
    pub const CORTEN: Self = Self::attached("corten");

    /// Declares a program that inherits the environment and the working directory.
    #[must_use]
    pub const fn attached(name: &'static str) -> Self {
        Self { name, is_detached: false }
    }

    /// Declares a program that outlives corten. It inherits no variables, which can hold credentials, and no working
    /// directory, which would keep a file system busy.
    #[must_use]
    pub const fn detached(name: &'static str) -> Self {
        Self { name, is_detached: true }
    }

    /// Returns the command that runs the program from a binary, usually [`THIS_BINARY`].
    #[must_use]
    pub fn command(self, binary: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(binary);
        #[cfg(unix)]
        #[expect(clippy::disallowed_methods, reason = "this is the one place")]
        std::os::unix::process::CommandExt::arg0(&mut command, self.name);
        if self.is_detached {
            command.env_clear().current_dir("/");
        }
        command
    }

    /// Whether `argv[0]` selects this program. It is a path if the program was started through a link.
    #[must_use]
    pub fn is_named(self, arg0: &OsStr) -> bool {
        Path::new(arg0).file_name().is_some_and(|name| name == self.name)
    }
}

impl fmt::Display for Program {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_file_name_selects_a_program() {
        let is_named = |arg0| Program::attached("corten-cni").is_named(OsStr::new(arg0));
        assert!(is_named("corten-cni") && is_named("/opt/cni/bin/corten-cni"));
        assert!(!is_named("corten") && !is_named("/x/corten-cni/corten") && !is_named(""));
    }

    #[test]
    fn only_an_attached_program_inherits_the_environment_and_the_directory() {
        let run = |program: Program| {
            let output = program.command("/bin/sh").args(["-c", "echo $0 $PWD $CARGO_PKG_NAME"]).output().unwrap();
            String::from_utf8(output.stdout).unwrap()
        };
        assert_eq!(run(Program::detached("a")), "a /\n");
        assert_eq!(
            run(Program::attached("b")),
            format!("b {} corten-base\n", std::env::current_dir().unwrap().display())
        );
    }
}
