//! `corten login`: signs in with an ID token, and writes a kubeconfig entry whose credential plugin is this command.

mod browser;
mod cache;
mod ci;
mod kubeconfig;
mod server;
mod session;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::ArgGroup;
use corten_base::{Clock, Timestamp};
use corten_join::ServerUrl;
use corten_oidc::Claims;
use serde_json::json;

use crate::connection::parse_namespace;
use crate::{block_on, printable};
use cache::Cache;
use kubeconfig::{Entry, KubeconfigFile};
use server::Server;
use session::{Flow, Settings};

const EXEC_API_VERSION: &str = "client.authentication.k8s.io/v1";

#[derive(clap::Args)]
#[command(group(ArgGroup::new("job").args(["github_actions", "token_env"]).conflicts_with("person")))]
#[command(group(ArgGroup::new("person").args(["device", "port", "client_id", "client_secret_file"]).multiple(true)))]
#[command(group(
    ArgGroup::new("entry")
        .args(["certificate_authority", "ca_fingerprint", "namespace", "context", "kubeconfig"])
        .multiple(true)
))]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
pub(crate) struct Arguments {
    /// The API server, such as https://k8s.example.com:6443
    #[arg(value_name = "SERVER")]
    server: ServerUrl,
    /// The cluster's CA certificate [default: that of the server in the kubeconfig; else ask to confirm its fingerprint]
    #[arg(long, value_name = "FILE")]
    certificate_authority: Option<PathBuf>,
    /// The SHA-256 fingerprint of the cluster's CA certificate
    #[arg(long, value_name = "HEX", conflicts_with = "certificate_authority", value_parser = server::parse_fingerprint)]
    ca_fingerprint: Option<String>,
    /// The context's namespace
    #[arg(short, long, value_name = "NAME", value_parser = parse_namespace)]
    namespace: Option<String>,
    /// The name of the context, its cluster and its user [default: HOST:PORT]
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    context: Option<String>,
    /// The file to change [default: the first in KUBECONFIG, or ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Sign in with the browser of another device
    #[arg(long)]
    device: bool,
    /// The port on localhost to which the provider redirects the browser; 0 for any
    #[arg(long, value_name = "PORT", default_value_t = 8000, conflicts_with = "device")]
    port: u16,
    /// Sign in as this client of the provider [default: the cluster's oidc-client-id]
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// The client's secret, if the provider requires one
    #[arg(long, value_name = "FILE")]
    client_secret_file: Option<PathBuf>,
    /// Use ID tokens of this GitHub Actions job
    #[arg(long)]
    github_actions: bool,
    /// The audience of those tokens [default: the server's URL, with its port]
    #[arg(long, value_name = "TEXT", requires = "job", conflicts_with_all = ["token_env", "person"])]
    audience: Option<String>,
    /// Use the ID token in this environment variable
    #[arg(long, value_name = "NAME")]
    token_env: Option<String>,
    /// Delete the saved tokens for this server
    #[arg(long, conflicts_with_all = ["job", "person", "entry", "exec_credential"])]
    logout: bool,
    /// Only print a current token as an ExecCredential; the kubeconfig runs this
    #[arg(long, conflicts_with_all = ["person", "entry"])]
    exec_credential: bool,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    if arguments.logout {
        let existed = Cache::lock(&arguments.server)?.remove()?;
        say!("{} {}.", if existed { "Deleted the tokens for" } else { "You were not signed in to" }, arguments.server);
    } else if arguments.exec_credential {
        block_on(print_credential(arguments))?;
    } else {
        block_on(login(arguments))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Changes nothing until the server has accepted a token.
async fn login(arguments: &Arguments) -> anyhow::Result<()> {
    let url = &arguments.server;
    let name = arguments.context.clone().unwrap_or_else(|| format!("{}:{}", url.host(), url.port()));
    let file = KubeconfigFile::locate(arguments.kubeconfig.as_deref())?;
    let known_ca = file.check(&name, url)?;
    let server = match (&arguments.certificate_authority, arguments.ca_fingerprint.as_deref(), known_ca) {
        (Some(path), ..) => Server::with_ca(url, read_text(path)?).context("cannot use --certificate-authority")?,
        (None, None, Some(ca)) => Server::with_ca(url, ca)?,
        (None, fingerprint, _) => Server::with_fingerprint(url, fingerprint).await?,
    };
    let mut args = vec!["login".to_owned(), url.to_string(), kubeconfig::PLUGIN_FLAG.to_owned()];
    let user = if let Some(source) = arguments.job() {
        args.extend(source.flags());
        let token = source.token().await?;
        source.warn_if_short(&token);
        server.user(&token).await?
    } else {
        let session = arguments.settings(&server).await?.sign_in().await?;
        let user = server.user(&session.token()?).await?;
        Cache::lock(url)?.write(&session)?;
        user
    };
    file.write(&Entry { name: &name, server: url, ca: &server.ca, namespace: arguments.namespace.as_deref(), args })?;
    say!("Signed in as {}. The current context of {} is {name}.", printable(&user), file.path.display());
    Ok(())
}

async fn print_credential(arguments: &Arguments) -> anyhow::Result<()> {
    let token = match arguments.job() {
        Some(source) => source.token().await?,
        None => session::current_token(&arguments.server).await?,
    };
    let status = json!({"token": token.text, "expirationTimestamp": Timestamp::from_second(token.claims.expires())?});
    say!("{}", json!({"apiVersion": EXEC_API_VERSION, "kind": "ExecCredential", "status": status}));
    Ok(())
}

impl Arguments {
    fn job(&self) -> Option<ci::Source> {
        let audience = self.audience.clone().unwrap_or_else(|| self.server.to_string());
        self.token_env
            .clone()
            .map(ci::Source::Variable)
            .or(self.github_actions.then_some(ci::Source::GitHub { audience }))
    }

    async fn settings(&self, server: &Server) -> anyhow::Result<Settings> {
        let mut provider = server.sign_in_options().await?;
        provider.client_id = self.client_id.clone().unwrap_or(provider.client_id);
        let client_secret = self.client_secret_file.as_deref().map(read_text).transpose()?;
        let flow = if self.device { Flow::Device } else { Flow::Browser { port: self.port } };
        Ok(Settings { provider, client_secret, flow })
    }
}

/// An ID token, with claims that only the server verifies.
struct Token {
    text: String,
    claims: Claims,
}

impl Token {
    fn parse(text: &str) -> anyhow::Result<Self> {
        let text = text.trim().to_owned();
        let claims = Claims::unverified(&text).context("the token is not a signed JWT")?;
        ensure!(claims.expires() > 0, "the token has no expiry");
        Ok(Self { text, claims })
    }

    fn seconds_left(&self) -> i64 {
        self.claims.expires() - now()
    }
}

fn now() -> i64 {
    Clock::system().now().as_second()
}

fn read_text(path: &std::path::Path) -> anyhow::Result<String> {
    Ok(crate::text_file::read(path)?.trim().to_owned())
}

fn kube_dir() -> anyhow::Result<PathBuf> {
    Ok(std::env::home_dir().context("cannot find the home directory: set HOME")?.join(".kube"))
}
