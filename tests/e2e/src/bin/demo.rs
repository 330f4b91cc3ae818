//! Runs the acceptance scenario in a sandbox and prints its timeline. `cargo xtask demo` builds the prerequisites.

use std::process::ExitCode;
use std::sync::Arc;
use std::thread;

use anyhow::{Context, Result, bail};
use corten_e2e::story::{STORY, run_chapters};
use corten_testkit::Sandbox;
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
        let sandbox = Arc::new(Sandbox::new().context("the demo cannot run here")?);
        println!("Running a cluster in the isolated network namespace {}:", sandbox.name());
        let (done, result) = oneshot::channel();
        let shared = Arc::clone(&sandbox);
        let runner = thread::spawn(move || drop(done.send(run_chapters(&shared, &STORY))));
        tokio::select! {
            outcome = result => {
                let _ = runner.join();
                outcome.context("the scenario thread exited without a result")??;
                println!("All steps passed and the cluster was removed.");
                Ok(())
            }
            // The thread ends with the process.
            _ = interrupt.recv() => stop(&sandbox),
            _ = terminate.recv() => stop(&sandbox),
        }
    })
}

fn stop(sandbox: &Sandbox) -> Result<()> {
    eprintln!("stopping: cleaning up the sandbox");
    sandbox.clear();
    bail!("interrupted")
}
