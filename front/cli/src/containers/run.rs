//! `corten run`.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Context, Result};
use futures::FutureExt;
use http::StatusCode;
use serde_json::{Value, json};

use super::attach::{Session, Streams};
use super::values::{self, Environment, Ports};
use super::{exit_code, pull};
use crate::{ApiError, Client};

/// Exit codes for a container that did not run.
const FAILED: u8 = 125;
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;

/// The arguments of `corten run`.
#[derive(clap::Args)]
pub struct Run {
    /// Run in the background, and print the container's ID
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    streams: Streams,
    /// Remove the container and its anonymous volumes when it exits
    #[arg(long)]
    rm: bool,
    /// Name of the container
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    environment: Environment,
    /// Mount a host path or a volume
    #[arg(short, long, value_name = "[SOURCE:]PATH[:OPTIONS]")]
    volume: Vec<String>,
    /// Publish a port on the host
    #[arg(short, long, value_name = "[[ADDRESS:]HOST_PORT:]PORT[/udp]", value_parser = values::ports)]
    publish: Vec<Ports>,
    /// Working directory
    #[arg(short, long, value_name = "DIR")]
    workdir: Option<String>,
    /// User and group, by name or ID
    #[arg(short, long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Network to connect to, or host or none
    #[arg(long, alias = "net")]
    network: Option<String>,
    /// Program to run instead of the image's entrypoint
    #[arg(long, value_name = "PROGRAM")]
    entrypoint: Option<String>,
    /// Restart policy: no, on-failure[:MAX_RETRIES], always or unless-stopped
    #[arg(long, value_name = "POLICY", value_parser = values::restart_policy)]
    restart: Option<Value>,
    /// Memory limit, such as 512m
    #[arg(short, long, value_name = "SIZE", value_parser = values::memory)]
    memory: Option<u64>,
    /// CPU limit, such as 1.5
    #[arg(long, value_name = "NUMBER", value_parser = values::nano_cpus)]
    cpus: Option<u64>,
    /// Set a label on the container
    #[arg(short, long, value_name = "KEY[=VALUE]")]
    label: Vec<String>,
    /// When to pull the image
    #[arg(long, value_enum, value_name = "POLICY", default_value_t)]
    pull: PullPolicy,
    /// The image, and the command to run instead of its default
    #[arg(required = true, trailing_var_arg = true, value_names = ["IMAGE", "COMMAND"], num_args = 1..)]
    arguments: Vec<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
enum PullPolicy {
    Always,
    #[default]
    Missing,
    Never,
}

impl Run {
    /// Runs the container. Returns its exit code, or 125 to 127 after printing why it did not run.
    pub async fn run(&self, client: &Client) -> ExitCode {
        let fail = |error: &anyhow::Error, code: u8| {
            eprintln!("error: {error:#}");
            ExitCode::from(code)
        };
        let id = match self.create(client).boxed_local().await {
            Ok(id) => id,
            Err(error) => return fail(&error, FAILED),
        };
        let started = self.start(client, &id).boxed_local().await;
        started.unwrap_or_else(|error| fail(&error, error.downcast_ref().map_or(FAILED, start_failure_code)))
    }

    async fn create(&self, client: &Client) -> Result<String> {
        if !self.detach {
            self.streams.check()?;
        }
        let (body, image) = (self.body()?, &self.arguments[0]);
        let create = || client.post("/containers/create").query("name", self.name.as_deref().unwrap_or("")).json(&body);
        if self.pull == PullPolicy::Always {
            pull::pull(client, image).await?;
        }
        let response = match create().send().await {
            Err(error) if self.pull == PullPolicy::Missing && error.downcast_ref().is_some_and(is_missing_image) => {
                eprintln!("Unable to find image '{image}' locally");
                pull::pull(client, image).await?;
                create().send().await?
            }
            result => result?,
        };
        let created: Value = response.json().await?;
        for warning in created["Warnings"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            eprintln!("warning: {warning}");
        }
        Ok(created["Id"].as_str().context("the daemon returned no container ID")?.to_owned())
    }

    async fn start(&self, client: &Client, id: &str) -> Result<ExitCode> {
        let path = format!("/containers/{id}");
        let post = |action: &str| client.post(&format!("{path}/{action}"));
        let start = async || {
            let started = post("start").send().await;
            if started.is_err() && self.rm {
                // The daemon may be removing it too.
                let _ = client.delete(&path).query("v", true).send().await;
            }
            started
        };
        if self.detach {
            say!("{id}");
            return start().await.map(|_| ExitCode::SUCCESS);
        }
        let session = Session::new(client, &path, self.streams)?;
        let attach = post("attach").query("stream", true).query("stdout", true).query("stderr", true);
        let connection = attach.query("stdin", self.streams.interactive).upgrade().await?;
        let exit = post("wait").query("condition", if self.rm { "removed" } else { "next-exit" }).send().await?;
        start().await?;
        let status = async {
            let result: Value = exit.json().await?;
            if let Some(message) = result["Error"]["Message"].as_str().filter(|message| !message.is_empty()) {
                anyhow::bail!("cannot wait for the container: {message}");
            }
            Ok(result["StatusCode"].as_i64())
        };
        session.run(connection, status).await.map(exit_code)
    }

    /// Returns the body of the create request.
    fn body(&self) -> Result<Value> {
        let (mut binds, mut volumes) = (Vec::new(), BTreeMap::new());
        for volume in &self.volume {
            match volume.split_once(':') {
                Some((source, rest)) if source.starts_with('.') => {
                    let source = std::path::absolute(source).with_context(|| format!("cannot resolve {source}"))?;
                    binds.push(format!("{}:{rest}", source.display()));
                }
                Some(_) => binds.push(volume.clone()),
                None => _ = volumes.insert(volume, json!({})),
            }
        }
        let mut bindings: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
        for (port, binding) in self.publish.iter().flat_map(|ports| &ports.0) {
            bindings.entry(port).or_default().push(binding);
        }
        let labels = self.label.iter().map(|label| label.split_once('=').unwrap_or((label, "")));
        let (attach, Streams { interactive, tty }) = (!self.detach, self.streams);
        Ok(json!({
            "Image": self.arguments[0],
            "Cmd": Some(&self.arguments[1..]).filter(|command| !command.is_empty()),
            "Entrypoint": self.entrypoint.as_ref().map(|program| [program]),
            "Env": self.environment.variables()?,
            "WorkingDir": self.workdir,
            "User": self.user,
            "Labels": labels.collect::<BTreeMap<_, _>>(),
            "Volumes": volumes,
            "ExposedPorts": bindings.keys().map(|port| (port, json!({}))).collect::<BTreeMap<_, _>>(),
            "Tty": tty,
            "OpenStdin": interactive,
            "StdinOnce": interactive && attach,
            "AttachStdin": interactive && attach,
            "AttachStdout": attach,
            "AttachStderr": attach,
            "HostConfig": {
                "AutoRemove": self.rm,
                "Binds": binds,
                "PortBindings": bindings,
                "NetworkMode": self.network.as_deref().unwrap_or("default"),
                "RestartPolicy": self.restart,
                "Memory": self.memory,
                "NanoCpus": self.cpus,
                "ConsoleSize": self.streams.size(),
            },
        }))
    }
}

fn is_missing_image(error: &ApiError) -> bool {
    error.status == StatusCode::NOT_FOUND && error.message.starts_with("No such image")
}

fn start_failure_code(error: &ApiError) -> u8 {
    let message = error.message.to_lowercase();
    let has_any = |phrases: [&str; 2]| phrases.iter().any(|phrase| message.contains(phrase));
    if has_any(["executable file not found", "no such file or directory"]) {
        NOT_FOUND
    } else if has_any(["permission denied", "is a directory"]) {
        NOT_EXECUTABLE
    } else {
        FAILED
    }
}
