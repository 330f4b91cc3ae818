//! Checks out Git repositories with the host's `git` program.
//!
//! It runs without the host's Git configuration, credentials and SSH keys, and cannot read local repositories.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corten_base::try_blocking;
use corten_image::Tree;
use reqwest::Url;
use rustix::process::{Pid, Signal, kill_process_group};
use serde::Serialize;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};

use super::http::STALL_TIMEOUT;
use super::{is_http, without_credentials};
use crate::{Client, Error, Result};

const MAX_OUTPUT_BYTES: u64 = 16 << 10;
/// The secret with the whole value of the `Authorization` header.
const HEADER_SECRET: &str = "GIT_AUTH_HEADER";
/// The secret with an access token.
const TOKEN_SECRET: &str = "GIT_AUTH_TOKEN";

/// A revision of a repository: `URL[#REF[:DIRECTORY]]`.
#[derive(Clone, Debug, Serialize)]
pub struct Repository {
    /// Without credentials.
    url: String,
    /// The `Authorization` header, from the URL or a secret.
    #[serde(skip)]
    authorization: Option<String>,
    reference: String,
    subdirectory: String,
    /// The `.git` directories stay in the checkout.
    pub keeps_git_dir: bool,
}

impl Repository {
    /// Returns `None` if the source does not name a repository.
    pub fn parse(source: &str) -> Result<Option<Self>> {
        let invalid = |why: &str| Error::invalid(format!("cannot fetch {}: {why}", without_credentials(source)));
        let (address, fragment) = source.split_once('#').unwrap_or((source, ""));
        if address.starts_with("ssh://") || address.starts_with("git@") && address.contains(':') {
            return Err(invalid("Git over SSH is not supported; use an HTTPS URL"));
        }
        let has_suffix = address.split('?').next().and_then(|path| path.strip_suffix(".git")).is_some();
        if !(address.starts_with("git://") || is_http(address) && has_suffix) {
            return Ok(None);
        }
        let mut url = Url::parse(address).map_err(|error| invalid(&error.to_string()))?;
        let (reference, subdirectory) = fragment.split_once(':').unwrap_or((fragment, ""));
        if url.query().is_some() {
            return Err(invalid("a query is not supported; select a revision and a directory with #REF:DIRECTORY"));
        } else if reference.starts_with(['-', '+']) {
            return Err(invalid("invalid reference"));
        }
        let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let encoded = BASE64_STANDARD.encode(Vec::from_iter(percent_encoding::percent_decode_str(&login)));
        let _ = (url.set_username(""), url.set_password(None));
        Ok(Some(Self {
            url: url.into(),
            authorization: (login != ":").then(|| format!("Authorization: Basic {encoded}")),
            reference: if reference.is_empty() { "HEAD" } else { reference }.to_owned(),
            subdirectory: subdirectory.to_owned(),
            keeps_git_dir: false,
        }))
    }

    /// Checks the revision and its submodules out into an empty directory. Returns the commit ID, and the path of the
    /// selected subdirectory. Without credentials in the URL, it uses the client's secrets.
    pub async fn check_out(&self, directory: &Path, client: &dyn Client) -> Result<(String, PathBuf)> {
        let failed = || Error::context(format!("cannot fetch {}#{}", self.url, self.reference));
        let mut repository = self.clone();
        if repository.authorization.is_none() && is_http(&self.url) {
            repository.authorization = self.authorization_from_secrets(client).await.map_err(failed())?;
        }
        let commit = Box::pin(repository.fetch(directory)).await.map_err(with_login_hint).map_err(failed())?;
        let directory = directory.to_owned();
        let root =
            try_blocking(move || repository.finish(&directory).map_err(Error::context("cannot use the checkout")));
        Ok((commit, root.await?))
    }

    /// A secret for the repository's host, such as `GIT_AUTH_TOKEN.example.com`, precedes one for all hosts.
    async fn authorization_from_secrets(&self, client: &dyn Client) -> Result<Option<String>, String> {
        let host = self.url.split('/').nth(2).unwrap_or_default();
        for suffix in [format!(".{host}"), String::new()] {
            for kind in [HEADER_SECRET, TOKEN_SECRET] {
                let id = format!("{kind}{suffix}");
                let secret = client.secret(&id).await?.unwrap_or_default();
                let value = match secret.trim_ascii() {
                    [] => continue,
                    value if value.iter().any(u8::is_ascii_control) => {
                        return Err(format!("the secret {id} must be a single line"));
                    }
                    token if kind == TOKEN_SECRET => {
                        format!("basic {}", BASE64_STANDARD.encode([b"x-access-token:", token].concat()))
                    }
                    header => String::from_utf8_lossy(header).into_owned(),
                };
                return Ok(Some(format!("Authorization: {value}")));
            }
        }
        Ok(None)
    }

    async fn fetch(&self, directory: &Path) -> Result<String, String> {
        let git = async |arguments: &[&str]| self.git(directory, arguments).await;
        git(&["init", "--quiet", "--template=", "--initial-branch=master"]).await?;
        git(&["remote", "add", "origin", &self.url]).await?;
        let is_commit = self.reference.bytes().all(|byte| byte.is_ascii_hexdigit());
        match git(&["fetch", "--quiet", "--depth=1", "origin", &self.reference]).await {
            Ok(_) => git(&["checkout", "--quiet", "FETCH_HEAD"]).await?,
            // Servers send no commit by an abbreviated ID, and some not by a full one.
            Err(_) if is_commit => {
                git(&["fetch", "--quiet", "--tags", "origin"]).await?;
                git(&["checkout", "--quiet", &self.reference, "--"]).await?
            }
            // A plain file server cannot leave out the history.
            Err(message) if message.contains("does not support shallow") => {
                git(&["fetch", "--quiet", "origin", &self.reference]).await?;
                git(&["checkout", "--quiet", "FETCH_HEAD"]).await?
            }
            Err(message) => return Err(message),
        };
        git(&["submodule", "--quiet", "update", "--init", "--recursive"]).await?;
        git(&["rev-parse", "HEAD"]).await
    }

    /// Runs `git`, and returns its standard output or else its standard error.
    async fn git(&self, directory: &Path, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new("git");
        command.args(["-c", "gc.auto=0", "-c", "maintenance.auto=false", "-c", "http.lowSpeedLimit=1", "-c"]);
        command.arg(format!("http.lowSpeedTime={}", STALL_TIMEOUT.as_secs())).args(arguments).current_dir(directory);
        let is_inherited = |name: &str| {
            ["PATH", "GIT_SSL_CAINFO", "SSL_CERT_FILE", "SSL_CERT_DIR"].contains(&name)
                || name.to_ascii_uppercase().ends_with("_PROXY")
        };
        command.env_clear().envs(std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_inherited)));
        command.envs([
            ("HOME", "/dev/null"),
            ("GIT_CONFIG_NOSYSTEM", "1"),
            ("GIT_TERMINAL_PROMPT", "0"),
            ("GIT_ALLOW_PROTOCOL", "http:https:git"),
        ]);
        // The environment keeps the credentials out of the checkout and the process list.
        if let Some(authorization) = &self.authorization {
            let server = self.url.split_inclusive('/').take(3).collect::<String>();
            command.env("GIT_CONFIG_COUNT", "1").env("GIT_CONFIG_KEY_0", format!("http.{server}.extraHeader"));
            command.env("GIT_CONFIG_VALUE_0", authorization);
        }
        let group = ProcessGroup::start().map_err(|error| format!("cannot run /bin/sh, which git needs: {error}"))?;
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(group.id.as_raw_pid());
        let mut child =
            command.spawn().map_err(|error| format!("cannot run git, which the node must have: {error}"))?;
        let (stdout, stderr) = tokio::join!(read_start(child.stdout.take()), read_start(child.stderr.take()));
        let status = child.wait().await.map_err(|error| error.to_string())?;
        if status.success() { Ok(stdout) } else { Err(format!("git {} failed: {stderr}", arguments[0])) }
    }

    /// Removes the `.git` directories, gives the modes that the umask 022 would, and finds the subdirectory. Blocks.
    fn finish(&self, directory: &Path) -> io::Result<PathBuf> {
        let mut pending = vec![directory.to_owned()];
        while let Some(parent) = pending.pop() {
            for entry in fs::read_dir(parent)? {
                let entry = entry?;
                let (path, metadata) = (entry.path(), entry.metadata()?);
                if entry.file_name() == ".git" && !self.keeps_git_dir {
                    if metadata.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
                } else if !metadata.is_symlink() {
                    let mode = if metadata.permissions().mode() & 0o100 == 0 { 0o644 } else { 0o755 };
                    fs::set_permissions(&path, Permissions::from_mode(mode))?;
                    pending.extend(metadata.is_dir().then_some(path));
                }
            }
        }
        let root = directory.join(Tree::open(&[directory.to_owned()])?.resolve(Path::new(&self.subdirectory))?);
        if root.is_dir() {
            Ok(root)
        } else {
            Err(io::Error::other(format!("it has no directory {}", self.subdirectory)))
        }
    }
}

/// Git asks for a user name when the server has responded with 401.
fn with_login_hint(message: String) -> String {
    if message.contains("could not read Username") {
        return format!("{message}; the server needs a valid secret {TOKEN_SECRET} or {HEADER_SECRET}");
    }
    message
}

/// Kills `git` and its helpers when a transfer is cancelled.
struct ProcessGroup {
    id: Pid,
    /// Kills the group if corten dies, which closes its standard input. Git's own protocol has no timeout.
    _leader: Child,
}

impl ProcessGroup {
    fn start() -> io::Result<Self> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", "read line; kill -9 0"]).env_clear().process_group(0);
        let leader = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let id = leader.id().and_then(|id| Pid::from_raw(id.cast_signed())).ok_or(io::ErrorKind::NotFound)?;
        Ok(Self { id, _leader: leader })
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let _ = kill_process_group(self.id, Signal::KILL);
    }
}

/// Reads a stream to its end, and returns its start.
async fn read_start(stream: Option<impl AsyncRead + Unpin>) -> String {
    let mut start = Vec::new();
    if let Some(mut stream) = stream {
        let _ = (&mut stream).take(MAX_OUTPUT_BYTES).read_to_end(&mut start).await;
        let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
    }
    String::from_utf8_lossy(&start).trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_name_a_revision_and_a_directory() {
        for (source, expected) in [
            ("https://example.test/a.git", "https://example.test/a.git HEAD  None"),
            ("git://example.test/a#v1:b/c", "git://example.test/a v1 b/c None"),
            (
                "http://u:p%40@example.test/a.git#:b",
                "http://example.test/a.git HEAD b Some(\"Authorization: Basic dTpwQA==\")",
            ),
            ("https://example.test/a.tar#b.git", "none"),
            ("a.git", "none"),
            ("git@example.test:a.git", "Git over SSH is not supported; use an HTTPS URL"),
            ("https://example.test/a.git#--upload-pack=x", "invalid reference"),
        ] {
            let found = match Repository::parse(source) {
                Ok(Some(it)) => format!("{} {} {} {:?}", it.url, it.reference, it.subdirectory, it.authorization),
                Ok(None) => "none".to_owned(),
                Err(error) => error.message.replace(&format!("cannot fetch {source}: "), ""),
            };
            assert_eq!(found, expected);
        }
    }
}
