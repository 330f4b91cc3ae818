//! Compares Corten's API with kube-apiserver's. `cargo xtask differential` builds the prerequisites.

use anyhow::Result;
use clap::Parser;
use corten_e2e::differential::{self, Options};

fn main() -> Result<()> {
    differential::run(&Options::parse())
}
