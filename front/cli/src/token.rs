//! `corten token`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use corten_admin_api::routes::CLUSTER_INFO;
use corten_api::api::core::v1::Secret;
use corten_api::bootstrap_token as format;
use corten_base::{Clock, Random, Timestamp, duration};
use corten_client::{Api, Connection};
use corten_join::{ClusterInfo, JoinToken, SERVER_JOIN_GROUP};
use corten_pki::ClusterCa;
use kube::api::{DeleteParams, ListParams, PostParams};
use serde::Serialize;

use crate::connection::ServerOptions;
use crate::{Machine, Output};

const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(clap::Subcommand)]
pub(crate) enum Token {
    /// Create a token; prints it on standard output, and the join command on standard error
    Create {
        #[command(flatten)]
        target: ServerOptions,
        /// Time until the token expires, such as 10m; 0 for never
        #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_ttl)]
        ttl: Duration,
        /// A note for `corten token list`
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
        /// Also allow joining as a server, which receives the cluster's private keys
        #[arg(long)]
        server: bool,
    },
    /// List the tokens, without their secret parts
    List {
        #[command(flatten)]
        target: ServerOptions,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Output,
    },
    /// Delete tokens; nodes that joined with them are not affected
    Delete {
        #[command(flatten)]
        target: ServerOptions,
        /// Tokens, or their IDs
        #[arg(required = true, value_name = "TOKEN")]
        tokens: Vec<String>,
    },
}

#[derive(Serialize)]
struct Listed {
    id: String,
    /// `None` for a token that never expires.
    expires: Option<String>,
    description: String,
    /// Whether it may add servers.
    server: bool,
}

pub(crate) fn run(command: &Token, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
    let (Token::Create { target, .. } | Token::List { target, .. } | Token::Delete { target, .. }) = command;
    target.run(machine, TIMEOUT, async |connection, url| {
        let secrets = Api::namespaced(connection.client.clone(), format::NAMESPACE);
        match command {
            Token::Create { ttl, description, server, .. } => {
                create(connection, url, target.external_url(machine), *ttl, description.as_deref(), *server).await
            }
            Token::List { output, .. } => list(connection, &secrets, *output).await,
            Token::Delete { tokens, .. } => delete(connection, &secrets, tokens).await,
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn parse_ttl(text: &str) -> Result<Duration, &'static str> {
    duration::parse_lenient(text.trim()).and_then(|ttl| ttl.try_into().ok()).ok_or("expected a duration such as 1m30s")
}

async fn create(
    connection: &Connection,
    url: &str,
    external_url: Option<String>,
    ttl: Duration,
    description: Option<&str>,
    for_servers: bool,
) -> anyhow::Result<()> {
    let (token, expires) = issue(connection, ttl, description, for_servers).await?;
    say!("{token}");
    let validity = expires.map_or("never expires".to_owned(), |time| format!("expires at {time}"));
    eprintln!("The token {validity}. Run this as root on each machine to add:");
    eprintln!("    corten join {url} --token {token}{}", if for_servers { " --server" } else { "" });
    if let Some(url) = external_url.filter(|_| !for_servers) {
        eprintln!("On a machine outside this server's network:\n    corten join {url} --token {token}");
    }
    Ok(())
}

/// Saves a new token, and returns it with its expiry.
pub(crate) async fn issue(
    connection: &Connection,
    ttl: Duration,
    description: Option<&str>,
    for_servers: bool,
) -> anyhow::Result<(JoinToken, Option<Timestamp>)> {
    let info: ClusterInfo = match connection.get(CLUSTER_INFO.path()).await {
        Err(error) if error.code() == Some(404) => {
            bail!("the running process is of a release that does not accept workers: restart corten")
        }
        response => response?,
    };
    let token = JoinToken::generate(&ClusterCa::parse(info.certificate_authority)?, &Random::system());
    // Rounded up, because the expiration is stored in whole seconds.
    let end = || Timestamp::from_second(Clock::system().now().checked_add(ttl)?.as_second() + 1);
    let expires = (!ttl.is_zero()).then(end).transpose().context("--ttl is too long: use 0 for no expiry")?;
    Api::namespaced(connection.client.clone(), format::NAMESPACE)
        .create(&PostParams::default(), &token.secret(expires, description, for_servers))
        .await
        .map_err(|error| connection.explain(error))
        .context("cannot save the token")?;
    Ok((token, expires))
}

/// Deletes a token that [`issue`] has saved.
pub(crate) async fn withdraw(connection: &Connection, token: &JoinToken) -> anyhow::Result<()> {
    let name = token.secret(None, None, false).metadata.name.unwrap_or_default();
    let secrets = Api::<Secret>::namespaced(connection.client.clone(), format::NAMESPACE);
    secrets.delete(&name, &DeleteParams::default()).await.map_err(|error| connection.explain(error))?;
    Ok(())
}

async fn list(connection: &Connection, secrets: &Api<Secret>, output: Output) -> anyhow::Result<()> {
    let all = secrets.list(&ListParams::default().fields(&format!("type={}", format::SECRET_TYPE))).await;
    let all = all.map_err(|error| connection.explain(error))?;
    let describe = |secret: &Secret| {
        let field = |key| Some(String::from_utf8_lossy(&secret.data.as_ref()?.get(key)?.0).into_owned());
        let description = field(format::DESCRIPTION_KEY).unwrap_or_default();
        let server =
            field(format::GROUPS_KEY).is_some_and(|groups| groups.split(',').any(|group| group == SERVER_JOIN_GROUP));
        Some(Listed { id: field(format::ID_KEY)?, expires: field(format::EXPIRATION_KEY), description, server })
    };
    let tokens: Vec<Listed> = all.iter().filter_map(describe).collect();
    output.print(&tokens, |tokens| print(tokens))
}

fn print(tokens: &[Listed]) {
    say!("{:8}{:22}DESCRIPTION", "ID", "EXPIRES");
    for Listed { id, expires, description, server } in tokens {
        let kind = if *server { "(adds servers) " } else { "" };
        let line = format!("{id:8}{:22}{kind}{description}", expires.as_deref().unwrap_or("never"));
        say!("{}", line.replace(char::is_control, " ").trim_end());
    }
}

async fn delete(connection: &Connection, secrets: &Api<Secret>, tokens: &[String]) -> anyhow::Result<()> {
    let ids: Vec<&str> = tokens.iter().filter_map(|token| token.trim().split('.').next()).collect();
    if let Some(id) = ids.iter().find(|id| !format::is_id(id)) {
        bail!("{id:?} is not a token's ID: `corten token list` shows them");
    }
    let mut missing = Vec::new();
    for id in ids {
        match secrets.delete(&format::secret_name(id), &DeleteParams::default()).await {
            Err(kube::Error::Api(status)) if status.code == 404 => missing.push(id),
            Err(error) => return Err(connection.explain(error)).context(format!("cannot delete the token {id}")),
            Ok(_) => say!("deleted {id}"),
        }
    }
    ensure!(missing.is_empty(), "no such token: {}; `corten token list` shows the tokens", missing.join(", "));
    Ok(())
}
