//! The processor architectures of the server.

use std::fmt;

use anyhow::{Context, Result};

/// Displayed as `uname -m`, Rust, rpm and QEMU name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Architecture {
    X86_64,
    Aarch64,
}

impl Architecture {
    pub(crate) const ALL: [Self; 2] = [Self::X86_64, Self::Aarch64];

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|architecture| architecture.to_string() == name)
    }

    /// Returns this machine's.
    pub(crate) fn host() -> Result<Self> {
        let name = std::env::consts::ARCH;
        Self::named(name).with_context(|| format!("Corten does not run on {name}"))
    }

    /// Returns its name in Debian and in container images.
    pub(crate) fn debian(self) -> &'static str {
        match self {
            Self::X86_64 => "amd64",
            Self::Aarch64 => "arm64",
        }
    }

    /// Returns the Rust target for a C library: `gnu` or `musl`.
    pub(crate) fn triple(self, library: &str) -> String {
        format!("{self}-unknown-linux-{library}")
    }
}

impl fmt::Display for Architecture {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::X86_64 => "x86_64",
            Self::Aarch64 => "aarch64",
        })
    }
}
