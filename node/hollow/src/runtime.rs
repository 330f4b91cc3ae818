//! Fake container runtime. A container's command determines its behaviour, and tests can make it exit.
//!
//! | command | behaviour |
//! |---|---|
//! | `exit CODE` | exits immediately |
//! | `exit CODE after SECONDS` | exits after a delay |
//! | `stubborn` | ignores all signals except SIGKILL |
//! | `slow SECONDS` | exits that long after a stop signal |
//! | anything else | runs until a stop signal, then exits with code 0 |

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use async_trait::async_trait;
use corten_agent::ports::{
    ContainerSpec, ContainerState, ExecSpec, Exit, FileSystem, MachineUsage, PodSpec, PodState, PodUsage, PortError,
    Resources, Runtime, RuntimeEvent, Session, Usage,
};
use corten_base::{Clock, Timestamp};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

/// Maximum number of journal entries.
const JOURNAL_CAPACITY: usize = 1000;
const SIGKILL: i32 = 9;

/// In-memory container runtime. Clones share its state.
#[derive(Clone)]
pub struct FakeRuntime {
    clock: Clock,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    pods: BTreeMap<String, Pod>,
    events: Option<mpsc::UnboundedSender<RuntimeEvent>>,
    /// Exit codes of exec commands; 0 by default.
    exec_exit_codes: BTreeMap<String, i32>,
    /// Injected start errors by container name.
    start_errors: BTreeMap<String, String>,
    /// Containers whose next start fails with a missing image.
    imageless: BTreeSet<String>,
    /// Containers whose next start panics.
    panic_on_start: BTreeSet<String>,
    /// Pods whose shim crashes, without an event, just before they are next created.
    crash_on_create: BTreeSet<String>,
    /// Executed commands, as `web/c` followed by the arguments.
    commands: Vec<String>,
    /// Injected error for resource updates.
    resize_error: Option<String>,
    /// Injected error for pod removal.
    remove_error: Option<String>,
    journal: VecDeque<(Timestamp, String)>,
    last_pid: i32,
    machine: MachineUsage,
    /// Memory usage of each container in bytes, by pod name.
    memory: BTreeMap<String, u64>,
}

/// Returns the usage of a mostly idle machine.
fn idle_machine() -> MachineUsage {
    let disk = FileSystem { size: 100 << 30, available: 50 << 30, inodes: 1_000_000, free_inodes: 500_000 };
    MachineUsage { processors: 4, memory: 8 << 30, processes: 30_000, disk, ..MachineUsage::default() }
}

struct Pod {
    spec: PodSpec,
    containers: Vec<FakeContainer>,
    broken: bool,
}

struct FakeContainer {
    state: ContainerState,
    command: Vec<String>,
    limits: Resources,
}

impl FakeRuntime {
    /// Creates a runtime without pods.
    #[must_use]
    pub fn new(clock: Clock) -> Self {
        let state = State { machine: idle_machine(), ..State::default() };
        Self { clock, state: Arc::new(Mutex::new(state)) }
    }

    /// Returns recent runtime calls with their times: `start web/c 0`, `signal web/c 15`, `kill web/c`, `create web`,
    /// `remove web`, `resize web/c 512` (CPU shares).
    #[must_use]
    pub fn journal(&self) -> Vec<(Timestamp, String)> {
        self.state.lock().journal.iter().cloned().collect()
    }

    /// Returns the times of all journal entries equal to `line`.
    #[must_use]
    pub fn times(&self, line: &str) -> Vec<Timestamp> {
        self.journal().into_iter().filter(|(_, entry)| entry == line).map(|(at, _)| at).collect()
    }

    /// Returns all pods, running or not.
    #[must_use]
    pub fn pods(&self) -> Vec<PodState> {
        self.state.lock().pods.values().map(pod_state).collect()
    }

    /// Returns the latest attempt of a container.
    pub fn container(&self, pod: &str, name: &str) -> Result<ContainerState> {
        let state = self.state.lock();
        let pod = state.pods.values().find(|candidate| candidate.spec.name == pod).context("there is no such pod")?;
        let newest = pod.containers.iter().rfind(|container| container.state.name == name);
        Ok(newest.context("there is no such container")?.state.clone())
    }

    /// Returns the resource limits of a pod, or of the latest attempt of one of its containers.
    pub fn limits(&self, pod: &str, container: Option<&str>) -> Result<Resources> {
        let state = self.state.lock();
        let pod = state.pods.values().find(|candidate| candidate.spec.name == pod).context("there is no such pod")?;
        let Some(name) = container else { return Ok(pod.spec.resources.clone()) };
        let newest = pod.containers.iter().rfind(|candidate| candidate.state.name == name);
        Ok(newest.context("there is no such container")?.limits.clone())
    }

    /// Makes a running container exit on its own with the given code.
    pub fn exit_container(&self, pod: &str, name: &str, code: i32) -> Result<()> {
        let container = self.container(pod, name)?;
        if container.exit.is_some() {
            bail!("{pod}/{name} has already exited");
        }
        self.mark_exited(&container.id, code, 0);
        Ok(())
    }

    /// Sets the exit code of an exec command, given as its arguments joined by spaces, in all containers.
    pub fn set_exec_exit_code(&self, command: &str, code: i32) {
        self.state.lock().exec_exit_codes.insert(command.to_owned(), code);
    }

    /// Returns the commands executed in containers so far, such as `web/c ready`.
    #[must_use]
    pub fn commands(&self) -> Vec<String> {
        self.state.lock().commands.clone()
    }

    /// Makes resource updates fail with the given message; `None` clears the fault.
    pub fn set_resize_error(&self, why: Option<&str>) {
        self.state.lock().resize_error = why.map(str::to_owned);
    }

    /// Makes containers with this name fail to start with the given message; `None` clears the fault.
    pub fn set_start_error(&self, container: &str, why: Option<&str>) {
        let mut state = self.state.lock();
        match why {
            Some(why) => drop(state.start_errors.insert(container.to_owned(), why.to_owned())),
            None => drop(state.start_errors.remove(container)),
        }
    }

    /// Makes the next start of a container with this name fail with a missing image.
    pub fn lose_image(&self, container: &str) {
        self.state.lock().imageless.insert(container.to_owned());
    }

    /// Makes the next start of a container with this name panic.
    pub fn panic_on_next_start(&self, container: &str) {
        self.state.lock().panic_on_start.insert(container.to_owned());
    }

    /// Makes pod removal fail with the given message; `None` clears the fault.
    pub fn set_remove_error(&self, why: Option<&str>) {
        self.state.lock().remove_error = why.map(str::to_owned);
    }

    /// Simulates a crash of a pod's shim, which takes all its containers with it.
    pub fn crash_shim(&self, pod: &str) -> Result<()> {
        let mut state = self.state.lock();
        let (uid, pod) =
            state.pods.iter_mut().find(|(_, candidate)| candidate.spec.name == pod).context("there is no such pod")?;
        let pod_uid = uid.clone();
        pod.broken = true;
        // The exit status of the running containers is lost.
        pod.containers.retain(|container| container.state.exit.is_some());
        state.emit(RuntimeEvent::PodLost { pod_uid });
        Ok(())
    }

    /// Makes a pod's shim crash without an event, just before the next call that creates the pod.
    pub fn crash_shim_on_next_create(&self, pod: &str) {
        self.state.lock().crash_on_create.insert(pod.to_owned());
    }

    /// Reports a pod as lost although it runs, like a late event for its previous sandbox.
    pub fn report_lost(&self, pod_uid: String) {
        self.state.lock().emit(RuntimeEvent::PodLost { pod_uid });
    }

    /// Sets the memory usage of each container of a pod, in bytes. The machine has 8 GiB.
    pub fn set_memory(&self, pod: &str, bytes: u64) {
        self.state.lock().memory.insert(pod.to_owned(), bytes);
    }

    /// Sets the free disk space, in bytes. The disk has 100 GiB.
    pub fn set_free_disk(&self, bytes: u64) {
        self.state.lock().machine.disk.available = bytes;
    }

    /// Simulates a power loss: removes all pods without sending events.
    pub(crate) fn lose_power(&self) {
        let mut state = self.state.lock();
        state.pods.clear();
        state.events = None;
    }

    fn mark_exited(&self, id: &str, code: i32, signal: i32) {
        let mut state = self.state.lock();
        let found = state.pods.iter_mut().find_map(|(uid, pod)| {
            let container = pod
                .containers
                .iter_mut()
                .find(|container| container.state.id == id && container.state.exit.is_none())?;
            Some((uid.clone(), container))
        });
        let Some((pod_uid, container)) = found else { return };
        let exit = Exit { code, signal, oom_killed: false, at: self.clock.now() };
        container.state.exit = Some(exit.clone());
        container.state.pid = None;
        let id = id.to_owned();
        state.emit(RuntimeEvent::Exited { pod_uid, id, exit });
    }

    fn exit_after(&self, id: &str, code: i32, delay: Duration) {
        let (runtime, id) = (self.clone(), id.to_owned());
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            runtime.mark_exited(&id, code, 0);
        });
    }

    fn deliver_signal(&self, pod_uid: &str, id: &str, signal: i32) -> Result<(), PortError> {
        let command = {
            let mut state = self.state.lock();
            let pod = state.pods.get(pod_uid).ok_or_else(|| failed("PodNotFound", "there is no such pod"))?;
            let container = pod.containers.iter().find(|candidate| candidate.state.id == id);
            let container = container.ok_or_else(|| failed("ContainerNotFound", "there is no such container"))?;
            if container.state.exit.is_some() {
                return Err(failed("ContainerNotRunning", "the container has ended"));
            }
            let what = if signal == SIGKILL { "kill".to_owned() } else { "signal".to_owned() };
            let tail = if signal == SIGKILL { String::new() } else { format!(" {signal}") };
            let (line, command) =
                (format!("{what} {}/{}{tail}", pod.spec.name, container.state.name), container.command.clone());
            state.record(self.clock.now(), line);
            command
        };
        let args: Vec<&str> = command.iter().map(String::as_str).collect();
        match (signal, args.as_slice()) {
            (SIGKILL, _) => self.mark_exited(id, 128 + SIGKILL, SIGKILL),
            (_, ["stubborn", ..]) => {}
            (_, ["slow", seconds]) => self.exit_after(id, 0, seconds_of(seconds)),
            _ => self.mark_exited(id, 0, 0),
        }
        Ok(())
    }
}

impl State {
    fn emit(&self, event: RuntimeEvent) {
        if let Some(events) = &self.events {
            let _ = events.send(event);
        }
    }

    fn record(&mut self, now: Timestamp, line: String) {
        if self.journal.len() == JOURNAL_CAPACITY {
            self.journal.pop_front();
        }
        self.journal.push_back((now, line));
    }
}

fn seconds_of(text: &str) -> Duration {
    Duration::from_secs(text.parse().unwrap_or(0))
}

fn failed(reason: &'static str, message: &str) -> PortError {
    PortError { reason, message: message.to_owned() }
}

fn unsupported<T>() -> Result<T, PortError> {
    Err(failed("RuntimeError", "a fake container has no streams"))
}

fn pod_state(pod: &Pod) -> PodState {
    PodState {
        uid: pod.spec.uid.clone(),
        namespace: pod.spec.namespace.clone(),
        name: pod.spec.name.clone(),
        netns: (!pod.spec.host_network).then(|| PathBuf::from(format!("/fake/{}", pod.spec.uid))),
        containers: pod.containers.iter().map(|container| container.state.clone()).collect(),
        broken: pod.broken,
    }
}

#[async_trait]
impl Runtime for FakeRuntime {
    async fn create_pod(&self, spec: PodSpec) -> Result<PodState, PortError> {
        let mut state = self.state.lock();
        let crashed = state.crash_on_create.remove(&spec.name);
        if let Some(pod) = state.pods.get(&spec.uid).filter(|pod| !pod.broken && !crashed) {
            return Ok(pod_state(pod));
        }
        state.record(self.clock.now(), format!("create {}", spec.name));
        let pod = Pod { spec, containers: Vec::new(), broken: false };
        let created = pod_state(&pod);
        state.pods.insert(created.uid.clone(), pod);
        Ok(created)
    }

    async fn remove_pod(&self, uid: &str) -> Result<(), PortError> {
        let mut state = self.state.lock();
        if let Some(why) = &state.remove_error {
            return Err(failed("RemovePodError", why));
        }
        if let Some(pod) = state.pods.remove(uid) {
            state.record(self.clock.now(), format!("remove {}", pod.spec.name));
        }
        Ok(())
    }

    async fn start_container(&self, spec: ContainerSpec) -> Result<ContainerState, PortError> {
        let now = self.clock.now();
        let state = {
            let mut state = self.state.lock();
            let bomb = state.panic_on_start.remove(&spec.name);
            assert!(!bomb, "panic injected by the test");
            if let Some(why) = state.start_errors.get(&spec.name) {
                return Err(failed("CreateContainerError", why));
            }
            if state.imageless.remove(&spec.name) {
                return Err(failed("ImageInspectError", "the image is not in the store"));
            }
            if spec.args.iter().any(|word| word == "missing") {
                return Err(failed("StartError", "exec: \"missing\": no such file or directory"));
            }
            state.last_pid += 1;
            let pid = state.last_pid;
            let pod = state.pods.get_mut(&spec.pod_uid).filter(|pod| !pod.broken);
            let pod = pod.ok_or_else(|| failed("PodNotFound", "there is no such pod"))?;
            let container = ContainerState {
                id: spec.id.clone(),
                name: spec.name.clone(),
                attempt: spec.attempt,
                image: spec.image,
                mounted: spec.mounts.into_iter().filter_map(|mount| mount.image).map(|image| image.id).collect(),
                pid: Some(pid),
                user: None,
                started_at: now,
                exit: None,
            };
            // Strip the image's entrypoint; the remaining arguments select the behaviour.
            let command = spec.args.iter().filter(|word| *word != "/program").cloned().collect();
            pod.containers.push(FakeContainer { state: container.clone(), command, limits: spec.resources });
            let is_target = |candidate: &&FakeContainer| Some(&candidate.state.id) == spec.target.as_ref();
            let target = pod.containers.iter().find(is_target).map(|found| format!(" beside {}", found.state.name));
            let target = target.unwrap_or_default();
            let line = format!("start {}/{} {}{target}", pod.spec.name, spec.name, spec.attempt);
            state.record(now, line);
            container
        };
        let args: Vec<&str> = spec.args.iter().map(String::as_str).collect();
        match args.as_slice() {
            [.., "exit", code] => self.mark_exited(&spec.id, code.parse().unwrap_or(0), 0),
            [.., "exit", code, "after", seconds] => {
                self.exit_after(&spec.id, code.parse().unwrap_or(0), seconds_of(seconds));
            }
            _ => {}
        }
        Ok(state)
    }

    async fn update(&self, pod_uid: &str, id: Option<&str>, limits: Resources) -> Result<(), PortError> {
        let mut state = self.state.lock();
        if let Some(why) = &state.resize_error {
            return Err(failed("ResizeError", why));
        }
        let pod = state.pods.get_mut(pod_uid).ok_or_else(|| failed("PodNotFound", "there is no such pod"))?;
        let mut container = id.and_then(|id| pod.containers.iter_mut().find(|candidate| candidate.state.id == id));
        if let (Some(container), Some(_)) = (&mut container, &limits.cpuset) {
            container.limits.cpuset.clone_from(&limits.cpuset);
        }
        let name = container.map(|container| format!("/{}", container.state.name)).unwrap_or_default();
        let line = format!("resize {}{name} {}", pod.spec.name, limits.cpu_shares.unwrap_or(0));
        state.record(self.clock.now(), line);
        Ok(())
    }

    async fn signal(&self, pod_uid: &str, id: &str, signal: i32) -> Result<(), PortError> {
        self.deliver_signal(pod_uid, id, signal)
    }

    async fn kill(&self, pod_uid: &str, id: &str) -> Result<(), PortError> {
        self.deliver_signal(pod_uid, id, SIGKILL)
    }

    async fn remove_container(&self, pod_uid: &str, id: &str) -> Result<(), PortError> {
        if let Some(pod) = self.state.lock().pods.get_mut(pod_uid) {
            pod.containers.retain(|container| container.state.id != id);
        }
        Ok(())
    }

    async fn list(&self) -> Result<Vec<PodState>, PortError> {
        Ok(self.pods())
    }

    fn events(&self) -> mpsc::UnboundedReceiver<RuntimeEvent> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.state.lock().events = Some(sender);
        receiver
    }

    async fn exec(&self, pod_uid: &str, id: &str, spec: ExecSpec) -> Result<Session, PortError> {
        let mut state = self.state.lock();
        let pod = state.pods.get(pod_uid).ok_or_else(|| failed("PodNotFound", "there is no such pod"))?;
        let container =
            pod.containers.iter().find(|candidate| candidate.state.id == id && candidate.state.exit.is_none());
        let container = container.ok_or_else(|| failed("ContainerNotRunning", "the container does not run"))?;
        let command = spec.args.join(" ");
        let line = format!("{}/{} {command}", pod.spec.name, container.state.name);
        state.commands.push(line);
        let (sender, exit) = oneshot::channel();
        let _ = sender.send(state.exec_exit_codes.get(&command).copied().unwrap_or(0));
        Ok(Session { stdin: None, stdout: None, stderr: None, resize: mpsc::channel(1).0, exit })
    }

    async fn attach(&self, _pod_uid: &str, _id: &str) -> Result<Session, PortError> {
        unsupported()
    }

    async fn connect(&self, _pod_uid: &str, _port: u16) -> Result<tokio::net::TcpStream, PortError> {
        unsupported()
    }

    async fn reopen_log(&self, _pod_uid: &str, _id: &str) -> Result<(), PortError> {
        Ok(())
    }

    async fn usage(&self, pod_uid: &str) -> Result<PodUsage, PortError> {
        let state = self.state.lock();
        let pod = state.pods.get(pod_uid).ok_or_else(|| failed("PodNotFound", "there is no such pod"))?;
        let memory = state.memory.get(&pod.spec.name).copied().unwrap_or(0);
        let usage = Usage { memory, working_set: memory, ..Usage::default() };
        let containers = pod.containers.iter().map(|container| (container.state.id.clone(), usage)).collect();
        Ok(PodUsage { total: usage, containers, ..PodUsage::default() })
    }

    async fn machine(&self) -> Result<MachineUsage, PortError> {
        let state = self.state.lock();
        let runs = |pod: &&Pod| pod.containers.iter().any(|container| container.state.exit.is_none());
        let used = state.pods.values().filter(runs).filter_map(|pod| state.memory.get(&pod.spec.name)).sum();
        let mut usage = state.machine.clone();
        usage.total.working_set = used;
        Ok(usage)
    }

    fn writable_layer(&self, id: &str) -> PathBuf {
        PathBuf::from("/fake").join(id)
    }
}
