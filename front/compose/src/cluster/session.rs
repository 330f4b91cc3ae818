//! Exec and attach sessions, with Corten's extensions of their parameters.

use anyhow::{Context, anyhow, bail};
use corten_api::api::core::v1::Pod;
use corten_api::meta::Status;
use kube::api::{AttachParams, AttachedProcess};
use kube::client::Body;

use super::Cluster;

/// Size of the buffer of each standard stream.
const BUFFER_BYTES: usize = 64 << 10;

impl Cluster {
    /// Runs a command in a pod, as `user` or else as the container's.
    pub(crate) async fn exec(
        &self,
        pod: &str,
        command: &[String],
        user: Option<&str>,
        tty: bool,
    ) -> anyhow::Result<AttachedProcess> {
        let parameter = user.map(|user| url::form_urlencoded::byte_serialize(user.as_bytes()).collect::<String>());
        let api = self.pods(move |uri| match &parameter {
            Some(user) => format!("{}&user={user}", uri.replace("&command=", "&commandAsUser=")),
            None => uri,
        });
        let process = api.exec(pod, command, &params(true, tty)).await.map_err(|error| match user {
            Some(user) if is_unsupported(&error) => {
                anyhow!("its node or the server runs an earlier release, which cannot run it as {user}")
            }
            _ => self.api.explain(error).into(),
        });
        process.with_context(|| format!("cannot run a command in {pod}"))
    }

    /// Attaches to a pod's container. `from_start` includes the output so far, which the pod must have asked for.
    pub(crate) async fn attach(
        &self,
        pod: &str,
        stdin: bool,
        tty: bool,
        from_start: bool,
    ) -> anyhow::Result<AttachedProcess> {
        let api = self.pods(move |uri| {
            let streams = ["stdin", "stdout", "stderr"].iter().filter(|_| from_start);
            streams.fold(uri, |uri, stream| uri.replace(&format!("{stream}=true"), &format!("fromStart={stream}")))
        });
        let process = api.attach(pod, &params(stdin, tty)).await.map_err(|error| match from_start {
            true if is_unsupported(&error) => anyhow!("its node runs an earlier release"),
            _ => self.api.explain(error).into(),
        });
        process.with_context(|| format!("cannot attach to {pod}"))
    }

    /// Returns an API whose requests have their URIs rewritten, because `kube` sends only the standard parameters.
    fn pods(&self, rewrite: impl Fn(String) -> String + Send + 'static) -> kube::Api<Pod> {
        let client = self.api.client.clone();
        let service = tower::service_fn(move |mut request: http::Request<Body>| {
            let client = client.clone();
            let uri = rewrite(request.uri().to_string()).parse();
            async move {
                *request.uri_mut() = uri?;
                Ok::<_, tower::BoxError>(client.send(request).await?)
            }
        });
        kube::Api::namespaced(kube::Client::new(service, &self.namespace), &self.namespace)
    }
}

/// A server or node without an extension misses the standard parameters that it replaces.
fn is_unsupported(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.message.starts_with("you must specify at least"))
}

fn params(stdin: bool, tty: bool) -> AttachParams {
    let params = AttachParams::default().stdin(stdin).stdout(true).stderr(!tty).tty(tty);
    params.max_stdin_buf_size(BUFFER_BYTES).max_stdout_buf_size(BUFFER_BYTES).max_stderr_buf_size(BUFFER_BYTES)
}

/// Returns the exit code in the status of a session.
pub(crate) fn exit_code(status: Option<Status>) -> anyhow::Result<u8> {
    let status = status.context("the connection closed before the command exited")?;
    let causes = status.details.and_then(|details| details.causes).unwrap_or_default();
    let code = causes
        .into_iter()
        .find(|cause| cause.reason.as_deref() == Some("ExitCode"))
        .and_then(|cause| cause.message?.parse::<u8>().ok());
    match code {
        Some(code) => Ok(code),
        None if status.status.as_deref() == Some("Success") => Ok(0),
        None => bail!("{}", status.message.unwrap_or_default()),
    }
}
