//! Runs the acceptance scenario in three sandboxes and prints its timeline. `cargo xtask demo` builds the prerequisites.

use std::process::ExitCode;
use std::sync::Arc;
use std::thread;

use anyhow::{Context, Result, bail};
use corten_e2e::story::run_all;
use corten_testkit::Lan;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        // Install the handlers before creating anything, so that a signal never leaks resources.
        let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        let lan = Arc::new(Lan::new(3).context("the demo cannot run here")?);
        println!("Running a cluster on three machines, each an isolated network namespace:");
        let (done, result) = oneshot::channel();
        let shared = Arc::clone(&lan);
        let runner = thread::spawn(move || drop(done.send(run_all(&shared))));
        tokio::select! {
            outcome = result => {
                let _ = runner.join();
                outcome.context("the scenario thread exited without a result")??;
                println!("All steps passed and the cluster was removed.");
                Ok(())
            }
            // The thread ends with the process.
            _ = interrupt.recv() => stop(&lan),
            _ = terminate.recv() => stop(&lan),
        }
    })
}

fn stop(lan: &Lan) -> Result<()> {
    eprintln!("stopping: cleaning up the sandboxes");
    lan.hosts.iter().chain([&lan.outside]).for_each(corten_testkit::Sandbox::clear);
    bail!("interrupted")
}
