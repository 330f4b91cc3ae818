//! Exec instances: commands in a running container.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use corten_base::try_blocking;
use corten_runtime::{ContainerSpec, ExecOptions, ExecSpec, Session, User};
use http::StatusCode;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::container::Container;
use super::projects::LocalContainer;
use super::streams::{self, Client, STDOUT, Selection};
use super::{Containers, attach, requested_name, rootfs, spec, start, validate};
use crate::error::{Error, Result};
use crate::events::Events;
use crate::http::{Request, Response, response};
use crate::ids;

/// Memory for the instances that are not running. The oldest ones are forgotten first.
const MAX_IDLE_BYTES: usize = 4 << 20;
/// Time after a command's exit in which its background processes may still write to its output.
const OUTPUT_GRACE: Duration = Duration::from_secs(2);
/// Time that a resize request waits for the start.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// All exec instances, oldest first.
#[derive(Default)]
pub(super) struct Execs(Mutex<VecDeque<Arc<Exec>>>);

struct Exec {
    id: String,
    container: Target,
    config: ExecConfig,
    state: watch::Sender<State>,
}

enum Target {
    Docker(Arc<Container>),
    Service(LocalContainer),
}

#[derive(Clone, Default)]
enum State {
    #[default]
    Created,
    Starting,
    Running {
        pid: i32,
        resize: mpsc::Sender<(u16, u16)>,
    },
    Exited {
        pid: i32,
        code: i32,
    },
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ExecConfig {
    attach_stdin: bool,
    attach_stdout: bool,
    attach_stderr: bool,
    console_size: [u16; 2],
    detach_keys: String,
    tty: bool,
    env: Vec<String>,
    cmd: Vec<String>,
    privileged: bool,
    user: String,
    working_dir: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct StartOptions {
    detach: bool,
    tty: bool,
    console_size: [u16; 2],
}

impl Execs {
    fn insert(&self, exec: Exec) {
        let mut all = self.0.lock();
        let mut idle_bytes: usize = all.iter().filter(|exec| !exec.is_running()).map(|exec| exec.size()).sum();
        all.retain(|exec| {
            let is_evicted = idle_bytes > MAX_IDLE_BYTES && !exec.is_running();
            idle_bytes -= if is_evicted { exec.size().min(idle_bytes) } else { 0 };
            !is_evicted
        });
        all.push_back(Arc::new(exec));
    }

    fn find(&self, id: &str) -> Result<Arc<Exec>> {
        let found = self.0.lock().iter().rev().find(|exec| exec.id == id).cloned();
        found.ok_or_else(|| Error::not_found(format!("No such exec instance: {id}")))
    }

    /// Returns the IDs of a container's instances that have not exited.
    pub(super) fn ids_of(&self, container: &str) -> Vec<String> {
        let is_listed = |exec: &&Arc<Exec>| {
            exec.container.id() == container && !matches!(*exec.state.borrow(), State::Exited { .. })
        };
        self.0.lock().iter().filter(is_listed).map(|exec| exec.id.clone()).collect()
    }

    /// Removes the instances that a container's exit has made useless.
    pub(super) fn remove_unstarted(&self, container: &str) {
        self.0
            .lock()
            .retain(|exec| exec.container.id() != container || !matches!(*exec.state.borrow(), State::Created));
    }

    pub(super) fn remove_all_of(&self, container: &str) {
        self.0.lock().retain(|exec| exec.container.id() != container);
    }
}

impl Target {
    fn id(&self) -> &str {
        match self {
            Self::Docker(container) => &container.id,
            Self::Service(container) => &container.id,
        }
    }

    fn emit(&self, events: &Events, action: &str, extra: &[(&str, &str)]) {
        match self {
            Self::Docker(container) => container.emit(events, action, extra),
            Self::Service(container) => container.emit(events, action, extra),
        }
    }
}

impl Exec {
    fn is_running(&self) -> bool {
        matches!(*self.state.borrow(), State::Starting | State::Running { .. })
    }

    fn size(&self) -> usize {
        let ExecConfig { env, cmd, user, working_dir, .. } = &self.config;
        let attributes = match &self.container {
            Target::Docker(_) => None,
            Target::Service(container) => Some(&container.attributes),
        };
        1024 + env
            .iter()
            .chain(cmd)
            .chain(attributes.into_iter().flatten().flat_map(<[_; 2]>::from))
            .chain([user, working_dir])
            .map(|text| size_of::<String>() + text.len())
            .sum::<usize>()
    }

    fn emit(&self, events: &Events, action: &str) {
        self.container.emit(events, &format!("{action}: {}", self.config.cmd.join(" ")), &[("execID", &self.id)]);
    }

    fn finish(&self, events: &Events, pid: i32, code: i32) {
        self.state.send_replace(State::Exited { pid, code });
        self.container.emit(events, "exec_die", &[("execID", &self.id), ("exitCode", &code.to_string())]);
    }
}

/// Returns the current run of a container that can take a command.
fn require_unpaused(container: &Container, name: &str) -> Result<String> {
    if container.status().is_paused() {
        return Err(Error::conflict(format!("Container {name} is paused, unpause the container before exec")));
    }
    container.require_running()
}

pub(super) async fn create(
    containers: &Arc<Containers>,
    container: Arc<Container>,
    mut request: Request,
) -> Result<Response> {
    let config = read_config(&mut request).await?;
    require_unpaused(&container, &requested_name(&request))?;
    if !config.user.is_empty() {
        // Clients do not show the body of a failed start request.
        let (container, user) = (Arc::clone(&container), config.user.clone());
        try_blocking(move || {
            let root = rootfs::mount_running(container.status().pid().unwrap_or(0))?;
            rootfs::owner(&rootfs::tree_of(&root).map_err(Error::io("open the container's file system"))?, &user)
        })
        .await?;
    }
    Ok(register(containers, Target::Docker(container), config))
}

pub(super) async fn create_in_service(
    containers: &Containers,
    container: LocalContainer,
    mut request: Request,
) -> Result<Response> {
    let config = read_config(&mut request).await?;
    // A shim can only replace the whole environment, and a pod does not show the values from its image and its Secrets.
    if !config.env.is_empty() {
        let message = "`exec` cannot set variables in a container of `corten compose`: run `env NAME=VALUE COMMAND`";
        return Err(Error::new(StatusCode::NOT_IMPLEMENTED, message));
    }
    Ok(register(containers, Target::Service(container), config))
}

async fn read_config(request: &mut Request) -> Result<ExecConfig> {
    let config: ExecConfig = request.json().await?;
    if config.cmd.is_empty() {
        return Err(Error::bad_request("No exec command specified"));
    }
    validate::user(&config.user)?;
    validate::environment(&config.env)?;
    streams::detach_keys(&config.detach_keys)?;
    Ok(config)
}

fn register(containers: &Containers, container: Target, config: ExecConfig) -> Response {
    let id = ids::generate(&containers.config.random);
    let exec = Exec { id: id.clone(), container, config, state: watch::Sender::default() };
    exec.emit(&containers.events, "exec_create");
    containers.execs.insert(exec);
    response::created(&json!({"Id": id}))
}

pub(super) async fn start(containers: &Arc<Containers>, id: &str, mut request: Request) -> Result<Response> {
    let (options, exec): (StartOptions, _) = (request.json().await?, containers.execs.find(id)?);
    let config = &exec.config;
    let run = match &exec.container {
        Target::Docker(container) => require_unpaused(container, &container.id)?,
        Target::Service(_) => String::new(),
    };
    let is_first = exec.state.send_if_modified(|state| {
        let is_created = matches!(state, State::Created);
        if is_created {
            *state = State::Starting;
        }
        is_created
    });
    if !is_first {
        return Err(Error::conflict(format!("exec command {id} has already run")));
    }
    exec.emit(&containers.events, "exec_start");
    let stdin = config.attach_stdin && !options.detach;
    let spec = ExecSpec { args: config.cmd.clone(), tty: config.tty, stdin, live: true };
    let window = spec::window(options.console_size).or(spec::window(config.console_size));
    let overrides = ExecOptions { window, ..overrides(containers, &exec) };
    let started = match &exec.container {
        Target::Docker(_) => containers.engine.exec_with(&run, &run, spec, overrides).await,
        Target::Service(container) => container.exec(spec, overrides).await,
    };
    let started = match started {
        Ok(session) => {
            exec.state.send_replace(State::Running { pid: session.pid, resize: session.resize.clone() });
            Ok(session)
        }
        Err(failure) => {
            let error = Error::bad_request(format!("exec failed: unable to start container process: {failure}"));
            exec.finish(&containers.events, 0, if start::exit_code_of(&error) == 127 { 127 } else { 126 });
            // Clients show the reason that a program cannot run as its output.
            if options.detach || failure.reason != "StartError" {
                return Err(Error::bad_request(failure.message));
            }
            Err(error)
        }
    };
    let (response, clients) = if options.detach {
        (response::empty(StatusCode::OK), Vec::new())
    } else {
        let selection =
            Selection { stdin, stdout: config.attach_stdout, stderr: config.attach_stderr, tty: options.tty };
        let (response, client) = streams::connect(&mut request, selection, streams::detach_keys(&config.detach_keys)?);
        (response, vec![client])
    };
    match started {
        Ok(session) => drop(tokio::spawn(serve(Arc::clone(containers), Arc::clone(&exec), session, clients))),
        Err(error) => {
            for client in clients {
                let mut frame = Vec::new();
                client.selection.encode(&mut frame, STDOUT, &[error.message.as_bytes(), b"\r\n"]);
                client.output.send(frame).await;
            }
        }
    }
    Ok(response)
}

fn overrides(containers: &Containers, exec: &Exec) -> ExecOptions {
    let config = &exec.config;
    let privileged = ContainerSpec { privileged: true, ..ContainerSpec::default() };
    let env = match &exec.container {
        Target::Docker(container) => {
            let record = container.snapshot();
            let mut env = spec::environment(&record.config, config.tty, &config.env);
            let _ = super::links::add_variables(containers, &record, &mut env); // a stopped target prevents only a start
            Some(env)
        }
        Target::Service(_) => None,
    };
    ExecOptions {
        env,
        cwd: (!config.working_dir.is_empty()).then(|| config.working_dir.clone().into()),
        user: (!config.user.is_empty()).then(|| User { name: config.user.clone(), ..User::default() }),
        capabilities: config.privileged.then(|| corten_runtime::container_capabilities(&privileged).ok()).flatten(),
        window: None,
    }
}

/// Copies the streams until the command has exited. It keeps running if its client leaves.
async fn serve(containers: Arc<Containers>, exec: Arc<Exec>, session: Session, mut clients: Vec<Client>) {
    let Session { pid, stdin, stdout, stderr, exit, .. } = session;
    let input = tokio::spawn(streams::copy_input(stdin, &mut clients));
    let finish = CancellationToken::new();
    let mut output = std::pin::pin!(streams::copy_output([stdout, stderr], &clients, &finish));
    let mut exit = std::pin::pin!(exit);
    let (code, has_ended) = tokio::select! {
        code = &mut exit => (code, false),
        () = &mut output => (exit.await, true),
    };
    // Recorded before the connection closes, because the client then asks for it.
    exec.finish(&containers.events, pid, code.unwrap_or(128 + libc::SIGKILL));
    input.abort();
    if !has_ended && tokio::time::timeout(OUTPUT_GRACE, &mut output).await.is_err() {
        finish.cancel();
        output.await;
    }
}

pub(super) async fn resize(containers: &Arc<Containers>, id: &str, request: Request) -> Result<Response> {
    let (size, exec) = (attach::requested_size(&request)?, containers.execs.find(id)?);
    let mut state = exec.state.subscribe();
    let started = state.wait_for(|state| !matches!(state, State::Created | State::Starting));
    let state = tokio::time::timeout(START_TIMEOUT, started).await.ok().and_then(|state| Some(state.ok()?.clone()));
    match state {
        Some(State::Running { resize, .. }) if resize.send(size).await.is_ok() => Ok(response::empty(StatusCode::OK)),
        _ => Err(Error::conflict(format!("exec command {id} is not running"))),
    }
}

pub(super) fn inspect(containers: &Containers, id: &str) -> Result<Response> {
    let exec = containers.execs.find(id)?;
    let (pid, code) = match *exec.state.borrow() {
        State::Created | State::Starting => (0, None),
        State::Running { pid, .. } => (pid, None),
        State::Exited { pid, code } => (pid, Some(code)),
    };
    let config = &exec.config;
    let mut process = json!({"tty": config.tty, "entrypoint": config.cmd[0], "arguments": config.cmd[1..], "privileged": config.privileged});
    if !config.user.is_empty() {
        process["user"] = json!(config.user);
    }
    Ok(response::json(&json!({
        "ID": exec.id,
        "Running": exec.is_running(),
        "ExitCode": code,
        "ProcessConfig": process,
        "OpenStdin": config.attach_stdin,
        "OpenStderr": config.attach_stderr,
        "OpenStdout": config.attach_stdout,
        "CanRemove": false,
        "ContainerID": exec.container.id(),
        "DetachKeys": "",
        "Pid": pid,
    })))
}
