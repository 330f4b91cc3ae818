//! One build: the sources of its files, secrets and credentials.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use corten_base::blocking;
use corten_build::{Built, ContextRequest, Event, MAX_DOCKERFILE_BYTES, Output, PullRequest, Request};
use corten_image::{ImageRef, Login, Origin, Tree};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::net::UnixStream;

use super::progress::{Reporter, Update};
use super::remote::Remote;
use super::session::Session;
use super::workspaces::Workspace;
use super::{Builds, backend, logins};
use crate::error::{Error, Result};
use crate::filters::Labels;
use crate::http::response;

const KEEP_GIT_DIR_ARG: &str = "BUILDKIT_CONTEXT_KEEP_GIT_DIR";

pub(super) struct Job {
    pub(super) builds: Arc<Builds>,
    pub(super) reporter: Reporter,
    /// Contexts that are on this host, by name.
    pub(super) directories: BTreeMap<String, PathBuf>,
    pub(super) secrets: BTreeMap<String, Vec<u8>>,
    /// Credentials by [`registry_host`].
    pub(super) logins: BTreeMap<String, Login>,
    /// The response to a `corten build` that provides credentials on request.
    pub(super) login_client: Option<response::Sender>,
    /// Provides all other contexts, secrets and credentials.
    pub(super) session: Option<Session>,
    /// Sessions that several builds share, by the name of their context.
    pub(super) shared_sessions: BTreeMap<String, Session>,
    /// Directories that must exist until the build ends.
    pub(super) workspaces: Mutex<Vec<Workspace>>,
}

impl Job {
    pub(super) fn new(builds: &Arc<Builds>, reporter: Reporter) -> Self {
        Self {
            builds: Arc::clone(builds),
            reporter,
            directories: BTreeMap::new(),
            secrets: BTreeMap::new(),
            logins: BTreeMap::new(),
            login_client: None,
            session: None,
            shared_sessions: BTreeMap::new(),
            workspaces: Mutex::default(),
        }
    }

    /// Runs the build, and emits the events of its image.
    pub(super) async fn run(self, request: Request) -> corten_build::Result<Built> {
        let (builds, tags, output) = (Arc::clone(&self.builds), request.tags.clone(), request.output);
        let reporter = self.reporter.clone();
        for tag in tags.iter().filter(|_| output == Output::Image) {
            if let Some(warning) = precedence_warning(&builds, tag).await {
                reporter.warn(warning).await;
            }
        }
        let built = backend(&builds).await?.builder.build(request, Arc::new(self)).await?;
        if output == Output::Image {
            let config: Value = serde_json::from_slice(&built.config).unwrap_or_default();
            let labels: Labels = serde_json::from_value(config["config"]["Labels"].clone()).unwrap_or_default();
            let names = tags.iter().map(|tag| ("tag", tag.familiar()));
            for (action, name) in [("create", built.id.clone())].into_iter().chain(names) {
                let attributes = labels.clone().into_iter().chain([("name".to_owned(), name)]);
                builds.events.emit("image", action, &built.id, attributes.collect());
            }
            reporter.send(Update::Stored { id: built.id.clone(), tags }).await;
        }
        Ok(built)
    }

    /// Fetches a remote context. Returns whether it is a single file rather than a repository or an archive.
    pub(super) async fn fetch(&mut self, name: &str, remote: Remote, request: &Request) -> Result<bool> {
        let keeps_git_dir =
            request.build_args.get(KEEP_GIT_DIR_ARG).is_some_and(|value| ["1", "true"].contains(&value.as_str()));
        let fetched = Box::pin(remote.fetch(&backend(&self.builds).await?.workspaces, keeps_git_dir, &*self)).await?;
        self.directories.insert(name.to_owned(), fetched.root);
        self.workspaces.lock().push(fetched.workspace);
        Ok(fetched.is_file)
    }

    /// Returns a directory with the requested files of a context.
    pub(super) async fn directory(&self, request: ContextRequest) -> Result<PathBuf> {
        if let Some(directory) = self.directories.get(&request.name) {
            return Ok(directory.clone());
        }
        let session = self.shared_sessions.get(&request.name).or(self.session.as_ref());
        let session = session.ok_or_else(|| Error::bad_request(format!("no context named {}", request.name)))?;
        let key = format!("{} {} {:?}", session.shared_key, request.name, request.paths);
        let workspaces = &backend(&self.builds).await?.workspaces;
        let workspace =
            if request.skips_cache { workspaces.temporary() } else { workspaces.reusable(key, &request.name) }?;
        let (workspace, bytes) = Box::pin(session.receive_files(&request, workspace)).await?;
        self.reporter.send(Update::Transferred { context: request.name, bytes }).await;
        let directory = workspace.path().to_owned();
        self.workspaces.lock().push(workspace);
        Ok(directory)
    }

    /// Returns the client's credentials for the registry of an image, which may be empty.
    async fn login(&self, image: &ImageRef) -> Result<Login> {
        let host = registry_host(image.registry());
        match (self.logins.get(host), &self.session, &self.login_client) {
            (Some(login), ..) => Ok(login.clone()),
            (None, Some(session), _) => session.login(host).await,
            (None, None, Some(client)) => logins::ask(&self.builds, client, image.registry()).await,
            (None, None, None) => Ok(Login::default()),
        }
    }
}

#[async_trait]
impl corten_build::Client for Job {
    async fn context(&self, request: ContextRequest) -> Result<PathBuf, String> {
        self.directory(request).await.map_err(|error| error.message)
    }

    async fn secret(&self, id: &str) -> Result<Option<Vec<u8>>, String> {
        match &self.session {
            Some(session) => session.secret(id).await.map_err(|error| error.message),
            None => Ok(self.secrets.get(id).cloned()),
        }
    }

    async fn has_ssh_agent(&self, id: &str) -> bool {
        let Some(session) = &self.session else { return false };
        session.has_ssh_agent(id).await
    }

    async fn forward_ssh_agent(&self, id: &str, connection: UnixStream) {
        if let Some(session) = &self.session
            && let Err(error) = session.forward_ssh_agent(id, connection).await
        {
            tracing::debug!(%error, "the connection to an SSH agent failed");
        }
    }

    async fn pull(&self, request: PullRequest) -> Result<String, String> {
        let login = self.login(&request.image).await.map_err(|error| error.message)?;
        Box::pin(self.builds.images.pull(&request, &login)).await.map_err(|error| error.message)
    }

    async fn progress(&self, event: Event) {
        self.reporter.event(event).await;
    }
}

/// Says which image pods get, if a registry may have one of the same name.
async fn precedence_warning(builds: &Builds, tag: &ImageRef) -> Option<String> {
    let name = tag.familiar();
    if (builds.config.find_cluster_registry)(tag.registry().to_owned()).await.is_some() {
        return Some(format!("if the cluster's registry has {name}, pods run that image until this build is pushed"));
    }
    let store = builds.config.store.clone();
    let wanted = tag.clone();
    let was_pulled = blocking(move || store.catalog().origin_of(&wanted)).await.ok()? == Some(Origin::Pulled);
    (was_pulled || !["docker.io", "localhost"].contains(&tag.registry())).then(|| {
        format!(
            "pods of all namespaces run this build instead of the registry's {name}, even with imagePullPolicy: \
             Always, until it is removed from every node"
        )
    })
}

/// Returns the host in a full image name or a registry's URL, under the name by which BuildKit asks for credentials.
pub(super) fn registry_host(address: &str) -> &str {
    let address = address.split_once("://").map_or(address, |(_, rest)| rest);
    match address.split('/').next().unwrap_or_default() {
        "docker.io" | "index.docker.io" => "registry-1.docker.io",
        host => host,
    }
}

/// Reads the Dockerfile and its ignore file from a context into the request. Returns false if there is no Dockerfile.
pub(super) async fn load_dockerfile(directory: &Path, request: &mut Request) -> Result<bool> {
    for name in dockerfile_names(&request.dockerfile_name) {
        if let Some(content) = read_file(directory, &name).await? {
            request.dockerignore = read_file(directory, &format!("{name}.dockerignore")).await?;
            (request.dockerfile, request.dockerfile_name) = (content, name);
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the names under which a Dockerfile is looked up.
pub(super) fn dockerfile_names(name: &str) -> Vec<String> {
    let lowercase = (name == "Dockerfile").then(|| name.to_lowercase());
    [name.to_owned()].into_iter().chain(lowercase).collect()
}

/// Reads a Dockerfile or an ignore file. Symlinks cannot lead out of `directory`.
pub(super) async fn read_file(directory: &Path, name: &str) -> Result<Option<Vec<u8>>> {
    let (directory, path) = (directory.to_owned(), PathBuf::from(name));
    let read = blocking(move || {
        let root = Tree::open(&[directory])?;
        let path = root.resolve(&path)?;
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::IsADirectory)?;
        let mut content = Vec::new();
        root.descend(parent)?.file(name)?.take(MAX_DOCKERFILE_BYTES as u64 + 1).read_to_end(&mut content)?;
        io::Result::Ok(content)
    });
    match read.await? {
        Ok(content) if content.len() > MAX_DOCKERFILE_BYTES => {
            Err(Error::bad_request(format!("{name} is larger than {} MiB", MAX_DOCKERFILE_BYTES >> 20)))
        }
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::bad_request(format!("cannot read {name}: {error}"))),
    }
}
