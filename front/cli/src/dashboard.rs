//! `corten dashboard`.

use std::process::ExitCode;

use anyhow::bail;
use corten_admin_api::routes::DASHBOARD;
use corten_base::{Clock, Timestamp};
use corten_client::{Connection, RequestError};
use http::{HeaderValue, Method, StatusCode};
use serde::Deserialize;

use crate::connection::ClusterOptions;
use crate::{Machine, Output, printable};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Sign in as this user or as system:serviceaccount:NAMESPACE:NAME; needs the permission to impersonate
    #[arg(long = "as", value_name = "USER", value_parser = parse_name)]
    user: Option<HeaderValue>,
    /// A group of the user in --as; can be repeated
    #[arg(long = "as-group", value_name = "GROUP", requires = "user", value_parser = parse_name)]
    groups: Vec<HeaderValue>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
}

#[derive(Deserialize)]
struct Code {
    code: String,
    expires: Timestamp,
    user: String,
}

pub(crate) fn run(arguments: &Arguments, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
    let user = arguments.user.iter().map(|user| ("impersonate-user", user));
    let headers = user.chain(arguments.groups.iter().map(|group| ("impersonate-group", group)));
    let request = headers.fold(http::Request::post(DASHBOARD.path()), |head, (name, value)| head.header(name, value));
    let (server, Code { code, expires, user }) = arguments.cluster.run(machine, async |connection| {
        let (server, missing) = match &connection.server {
            Some(url) => (url.to_string(), missing_on_server(&connection).await),
            None => {
                let server = machine.running_server(&arguments.cluster.dirs())?;
                (server.external_url.unwrap_or(server.url), machine.missing_dashboard())
            }
        };
        if let Some(reason) = missing {
            bail!("{}", printable(reason.trim()));
        }
        Ok((server, connection.request(request.body(Vec::new())?).await?))
    })?;
    let url = format!("{}/ui/#code={}", server.trim_end_matches('/'), printable(&code));
    if arguments.output == Output::Json {
        println!("{:#}", serde_json::json!({"url": url, "expires": expires, "user": user}));
        return Ok(ExitCode::SUCCESS);
    }
    let minutes = ((expires.as_second() - Clock::system().now().as_second() + 30) / 60).max(1);
    eprintln!("Open this link to sign in as {}. It works once, and expires in {minutes} min:", printable(&user));
    println!("{url}");
    eprintln!(
        "hint: the browser warns about the certificate unless it trusts the cluster's CA, which is pki/ca.crt in a \
         server's data directory"
    );
    Ok(ExitCode::SUCCESS)
}

fn parse_name(text: &str) -> Result<HeaderValue, &'static str> {
    let value = HeaderValue::from_bytes(text.trim().as_bytes()).ok().filter(|value| !value.is_empty());
    value.ok_or("a name must not be empty or contain control characters")
}

/// Returns the server's reason for having no dashboard. Other failures are left to the request for the code.
async fn missing_on_server(connection: &Connection) -> Option<String> {
    match connection.stream(Method::GET, "/ui/", &[]).await {
        Err(RequestError::Unexpected { code: StatusCode::NOT_IMPLEMENTED, text }) => {
            Some(format!("the server's {text}"))
        }
        _ => None,
    }
}
