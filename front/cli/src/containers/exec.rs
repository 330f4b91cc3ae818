//! `corten exec`.

use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use futures::FutureExt;
use serde_json::{Value, json};

use super::attach::{Session, Streams};
use super::values::Environment;
use super::{container_path, exit_code};
use crate::Client;

/// The arguments of `corten exec`.
#[derive(clap::Args)]
pub struct Exec {
    #[command(flatten)]
    streams: Streams,
    #[command(flatten)]
    environment: Environment,
    /// User and group, by name or ID
    #[arg(short, long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Working directory
    #[arg(short, long, value_name = "DIR")]
    workdir: Option<String>,
    /// The container's name or ID, and the command to run
    #[arg(required = true, trailing_var_arg = true, value_names = ["CONTAINER", "COMMAND"], num_args = 1..)]
    arguments: Vec<String>,
}

impl Exec {
    /// Runs the command, and returns its exit code.
    pub async fn run(&self, client: &Client) -> Result<ExitCode> {
        let (container, command) = (&self.arguments[0], &self.arguments[1..]);
        // A habit from kubectl.
        let command = if command.first().is_some_and(|word| word == "--") { &command[1..] } else { command };
        ensure!(!command.is_empty(), "no command given: try `corten exec -it {container} sh`");
        self.streams.check()?;
        let mut body = json!({"Tty": self.streams.tty, "ConsoleSize": self.streams.size()});
        let start = body.clone();
        (body["Cmd"], body["Env"]) = (json!(command), json!(self.environment.variables()?));
        (body["User"], body["WorkingDir"]) = (json!(self.user), json!(self.workdir));
        body["AttachStdin"] = json!(self.streams.interactive);
        (body["AttachStdout"], body["AttachStderr"]) = (json!(true), json!(true));
        let created: Value = client.post(&container_path(container, "/exec")?).json(&body).send().await?.json().await?;
        let path = format!("/exec/{}", created["Id"].as_str().context("the daemon returned no exec ID")?);
        let session = Session::new(client, &path, self.streams)?;
        let connection = client.post(&format!("{path}/start")).json(&start).upgrade().await?;
        let status = async {
            let state: Value = client.get(&format!("{path}/json")).send().await?.json().await?;
            Ok(state["ExitCode"].as_i64())
        };
        session.run(connection, status).boxed_local().await.map(exit_code)
    }
}
