//! Opens the provider's page, and receives its redirect on the loopback interface.
//!
//! Spec: <https://www.rfc-editor.org/rfc/rfc8252#section-7.3>

use std::net::Ipv4Addr;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Result, anyhow};
use corten_oidc::describe_refusal;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use url::{Url, form_urlencoded};

/// Browsers open connections that they never use.
const MAX_CONNECTIONS: usize = 16;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Tries to open a page. The caller has printed its URL, so a failure is not reported.
pub(super) fn open(url: &Url) {
    let (program, args): (_, &[&str]) = match std::env::var_os("BROWSER") {
        Some(program) => (program, &[]),
        None if cfg!(windows) => ("rundll32".into(), &["url.dll,FileProtocolHandler"]),
        None if cfg!(target_os = "macos") => ("open".into(), &[]),
        None => ("xdg-open".into(), &[]),
    };
    let mut command = tokio::process::Command::new(program);
    drop(command.args(args).arg(url.as_str()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn());
}

pub(super) struct Redirect(TcpListener);

impl Redirect {
    pub(super) async fn listen(port: u16) -> Result<Self> {
        TcpListener::bind((Ipv4Addr::LOCALHOST, port))
            .await
            .map(Self)
            .map_err(|error| anyhow!("cannot listen on port {port}: {error}\nhint: use --device, or another --port"))
    }

    pub(super) fn uri(&self) -> Result<String> {
        Ok(format!("http://localhost:{}", self.0.local_addr()?.port()))
    }

    /// Waits for the redirect with this state. Other requests get 404.
    pub(super) async fn receive_code(self, state: &str) -> Result<String> {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = self.0.accept(), if connections.len() < MAX_CONNECTIONS => {
                    connections.push(serve(accepted?.0, state));
                }
                Some(outcome) = connections.next() => {
                    if let Some(result) = outcome {
                        return result;
                    }
                }
            }
        }
    }
}

async fn serve(stream: TcpStream, state: &str) -> Option<Result<String>> {
    let outcome = std::cell::Cell::new(None);
    let service = service_fn(|request| {
        let result = parse(request.uri().query().unwrap_or_default(), state);
        let (status, text) = match result {
            Some(_) => (200, "You can close this page, and return to the terminal.\n"),
            None => (404, "This is not the sign-in that `corten login` is waiting for.\n"),
        };
        outcome.set(result);
        std::future::ready(
            http::Response::builder().status(status).header("content-type", "text/plain").body(text.to_owned()),
        )
    });
    let connection = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
    let _ = tokio::time::timeout(CONNECTION_TIMEOUT, connection).await;
    outcome.take()
}

fn parse(query: &str, state: &str) -> Option<Result<String>> {
    let get = |name: &str| {
        form_urlencoded::parse(query.as_bytes()).find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
    };
    get("state").filter(|given| given == state)?;
    let refusal = get("error").map(|error| anyhow!(describe_refusal(&error, get("error_description").as_deref())));
    refusal.map(Err).or_else(|| get("code").map(Ok))
}
