//! The frontend `dockerfile.v0`: finds a build's Dockerfile and context in its sessions, and runs it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use corten_build::{Built, ContextRequest, MAIN_CONTEXT, Output, Request};
use tonic::Status;

use super::{Solve, check, status};
use crate::build::job::{self, Job};
use crate::build::options::{self, Options};
use crate::build::remote::{self, Remote};
use crate::build::{Builds, backend, session};
use crate::error::{Error, Result};

/// Name of the client's directory that has the Dockerfile.
pub(in crate::build) const DOCKERFILE_CONTEXT: &str = "dockerfile";
/// Prefix of a context that the client reads from its standard input.
const UPLOAD_PREFIX: &str = "http://buildkit-session/";

/// The result of a frontend.
pub(super) enum Solved {
    Built(Built),
    /// The metadata with the findings of the build checks.
    Checked(HashMap<String, Vec<u8>>),
}

/// Runs a frontend, and records its result in `solve`.
pub(super) async fn run(
    builds: &Arc<Builds>,
    solve: &Solve,
    frontend: &str,
    options: &Options,
    inputs: &BTreeMap<String, Built>,
) -> Result<Solved, Status> {
    if frontend != "dockerfile.v0" {
        let name = options.get("source").map_or(frontend, String::as_str);
        return Err(Error::unsupported(format_args!("the frontend {name}")).into());
    }
    let mut request = options::parse(options, inputs, builds.networks.host_gateway())?;
    let mut job = Job::new(builds, solve.reporter.clone());
    job.session = Some(session::find(builds, &solve.session).await?);
    for (key, id) in options {
        if let Some(name) = key.strip_prefix("local-sessionid:") {
            job.shared_sessions.insert(name.to_owned(), session::find(builds, id).await?);
        }
    }
    let mut dockerfile_context = options.get("dockerfilekey").map(String::as_str);
    if let Some(url) = options.get("context") {
        let loaded = load_remote(&mut job, MAIN_CONTEXT, url, &request);
        if solve.reporter.step("[internal] load remote build context", loaded).await? && dockerfile_context.is_none() {
            remote::FILE_NAME.clone_into(&mut request.dockerfile_name);
        }
        dockerfile_context.get_or_insert(MAIN_CONTEXT);
    }
    load_dockerfile(&job, dockerfile_context.unwrap_or(DOCKERFILE_CONTEXT), &mut request).await?;
    // BuildKit applies no ignore file to a remote context.
    if options.contains_key("context") {
        request.dockerignore = Some(Vec::new());
    }
    for (name, url) in options.iter().filter_map(|(key, url)| Some((options::remote_context(key, url)?, url))) {
        solve.reporter.step(&format!("[{name}] fetch"), load_remote(&mut job, name, url, &request)).await?;
    }
    if let Some(warning) = options::warning(options) {
        solve.reporter.warn(warning).await;
    }
    if request.output == Output::Findings {
        return Ok(Solved::Checked(Box::pin(check::run(job, request)).await?));
    }
    let (dockerfile, request) = (request.dockerfile.clone(), solve.exports.apply(request));
    let built = Box::pin(job.run(request)).await.map_err(|error| status::from_build_error(&error, &dockerfile))?;
    *solve.built.lock() = Some(built.clone());
    Ok(Solved::Built(built))
}

/// Reads the Dockerfile and its ignore file from a context into the request.
pub(in crate::build) async fn load_dockerfile(job: &Job, context: &str, request: &mut Request) -> Result<()> {
    let name = request.dockerfile_name.clone();
    let paths = job::dockerfile_names(&name).into_iter().flat_map(|name| [format!("{name}.dockerignore"), name]);
    let files =
        ContextRequest { name: context.to_owned(), paths: paths.collect(), excludes: Vec::new(), skips_cache: true };
    let title = format!("[internal] load build definition from {name}");
    let loaded = Box::pin(async { job::load_dockerfile(&job.directory(files).await?, request).await });
    if job.reporter.step(&title, loaded).await? {
        return Ok(());
    }
    Err(Error::bad_request(format!("failed to read dockerfile: open {name}: no such file or directory")))
}

/// Makes the upload or remote context at a URL available. Returns whether it is a single file.
async fn load_remote(job: &mut Job, name: &str, url: &str, request: &Request) -> Result<bool> {
    let Some((id, session)) = url.strip_prefix(UPLOAD_PREFIX).zip(job.session.as_ref()) else {
        return job.fetch(name, Remote::parse(url)?, request).await;
    };
    let workspace = session.receive_archive(id, backend(&job.builds).await?.workspaces.temporary()?).await?;
    job.directories.insert(name.to_owned(), workspace.path().to_owned());
    job.workspaces.lock().push(workspace);
    Ok(false)
}

pub(super) fn llb_unsupported() -> Error {
    Error::bad_request("an LLB definition is not supported by Corten: it builds only Dockerfiles")
}
