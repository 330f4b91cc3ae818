//! Runs the shim binary, which creates one process and exits.

use std::path::Path;
use std::{fs, io};

use corten_shim::bundle::{PROCESS_FILE, Process, RESPONSE_FILE, Response};

use crate::shim;

/// Creates a process and returns its PID. It is reparented to the nearest subreaper. The request and response files are
/// in `dir`.
pub(super) fn run(dir: &Path, process: &Process) -> Result<i32, String> {
    let failed = |error: io::Error| format!("cannot run the shim program: {error}");
    fs::write(dir.join(PROCESS_FILE), serde_json::to_vec(process).map_err(|error| error.to_string())?)
        .map_err(failed)?;
    let program = shim::executable().map_err(failed)?;
    let status = shim::OCI_PROGRAM.command(program.path()).arg(dir).env_clear().status().map_err(failed)?;
    let response =
        fs::read(dir.join(RESPONSE_FILE)).map_err(|_| format!("the shim exited without a response: {status}"))?;
    match serde_json::from_slice(&response) {
        Ok(Response::Created(pid)) => Ok(pid),
        Ok(Response::Failed(why)) => Err(why),
        Err(error) => Err(format!("invalid response from the shim: {error}")),
    }
}
