//! The shim's single-threaded `poll` event loop.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use corten_shim::{Container, ContainerState, ExecOptions, Exit, Pod, PodConfig, Reply, Request, SOCKET, SocketPath};
use rustix::event::{PollFd, PollFlags, poll};

use crate::container::{self, Started};
use crate::lifecycle::Lifecycle;
use crate::log::Log;
use crate::stdio::Streams;
use crate::tap::Tap;
use crate::user_namespace::UserNamespace;
use crate::{cgroup, exec, namespaces, pid_namespace, socket, sys};

/// Read size in bytes: the capacity of a pipe.
const CHUNK: usize = 64 << 10;

/// A running or exited container.
struct ContainerEntry {
    spec: Container,
    state: ContainerState,
    log: Log,
    stdin: Option<OwnedFd>,
    terminal: Option<OwnedFd>,
    /// stdout and stderr, until EOF.
    outputs: [Option<OwnedFd>; 2],
    /// Attached connections, which are notified of the exit.
    attached: Vec<u64>,
    /// The hooks, until the container has exited.
    hooks: Option<Lifecycle>,
}

/// A running exec process.
struct ExecProcess {
    connection: u64,
}

/// An open client connection.
struct Connection {
    stream: UnixStream,
    watches: bool,
    /// The terminal that `Resize` requests on this connection apply to.
    terminal: Option<OwnedFd>,
}

/// The source of a `poll` event.
#[derive(Clone, Copy)]
enum Source {
    Listener,
    Children,
    Connection(u64),
    Output(usize, usize),
    Tap(usize),
}

/// Timeout for reading the rest of a request or writing a reply.
const IO_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

pub(crate) struct Server {
    config: PodConfig,
    listener: UnixListener,
    children: OwnedFd,
    containers: Vec<ContainerEntry>,
    commands: BTreeMap<i32, ExecProcess>,
    connections: BTreeMap<u64, Connection>,
    next_connection: u64,
    /// Copies of container output for attached clients.
    taps: Vec<Tap>,
    /// PID of the pause process, if the containers share a PID namespace.
    pause: Option<i32>,
    /// The pod's user namespace, if it has one.
    users: Option<UserNamespace>,
    stopping: bool,
}

impl Server {
    /// Detaches from the daemon's session, and creates the pod's namespaces and the socket.
    pub(crate) fn start(config: PodConfig) -> Result<Self, String> {
        let context = |what: &'static str| move |error: std::io::Error| format!("{what}: {error}");
        rustix::process::setsid().map_err(|error| context("cannot start a session")(error.into()))?;
        // The OOM killer should pick the shim last in its pod. Best effort, because it needs a capability.
        let _ = std::fs::write("/proc/self/oom_score_adj", "-998");
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))
            .map_err(|error| context("cannot become a subreaper")(error.into()))?;
        let users = namespaces::enter(&config)?;
        let path = SocketPath::new(&config.dir, SOCKET).map_err(context("cannot open the pod's directory"))?;
        let _ = std::fs::remove_file(&path);
        let listener = UnixListener::bind(&path).map_err(context("cannot listen"))?;
        let null =
            File::options().read(true).write(true).open("/dev/null").map_err(context("cannot open /dev/null"))?;
        for number in [0, 1] {
            sys::dup2(null.as_fd(), number).map_err(context("cannot redirect stdio to /dev/null"))?;
        }
        let pause = if config.share_pid { Some(pid_namespace::create()) } else { None };
        let pause = pause.transpose().map_err(context("cannot create the pod's PID namespace"))?;
        Ok(Self {
            config,
            listener,
            pause,
            users,
            children: child_signals().map_err(context("cannot wait for children"))?,
            containers: Vec::new(),
            commands: BTreeMap::new(),
            connections: BTreeMap::new(),
            next_connection: 0,
            taps: Vec::new(),
            stopping: false,
        })
    }

    /// Serves requests until stopped.
    pub(crate) fn run(&mut self) {
        let mut buffer = vec![0; CHUNK];
        while !self.stopping {
            let ready = match self.wait() {
                Ok(ready) => ready,
                Err(rustix::io::Errno::INTR) => continue,
                Err(error) => {
                    eprintln!("poll: {error}");
                    return;
                }
            };
            for source in ready {
                match source {
                    Source::Listener => self.accept(),
                    Source::Children => self.reap(),
                    Source::Connection(id) => self.serve(id),
                    Source::Output(index, stream) => self.copy(index, stream, &mut buffer),
                    Source::Tap(index) => {
                        if let Some(tap) = self.taps.get_mut(index) {
                            tap.flush(sys::now());
                        }
                    }
                }
            }
            self.taps.retain(|tap| !tap.is_done(sys::now()));
        }
    }

    fn wait(&self) -> rustix::io::Result<Vec<Source>> {
        let mut sources = vec![Source::Listener, Source::Children];
        let mut fds: Vec<(BorrowedFd<'_>, PollFlags)> =
            vec![(self.listener.as_fd(), PollFlags::IN), (self.children.as_fd(), PollFlags::IN)];
        for (id, connection) in &self.connections {
            sources.push(Source::Connection(*id));
            fds.push((connection.stream.as_fd(), PollFlags::IN));
        }
        for (index, entry) in self.containers.iter().enumerate() {
            for (stream, output) in entry.outputs.iter().enumerate() {
                let backpressure = self.taps.iter().any(|tap| tap.blocks_stream(&entry.state.id, stream));
                if let Some(output) = output.as_ref().filter(|_| !backpressure) {
                    sources.push(Source::Output(index, stream));
                    fds.push((output.as_fd(), PollFlags::IN));
                }
            }
        }
        for (index, tap) in self.taps.iter().enumerate().filter(|(_, tap)| tap.is_blocked()) {
            sources.push(Source::Tap(index));
            fds.push((tap.as_fd(), PollFlags::OUT));
        }
        let mut polled: Vec<PollFd<'_>> = fds.iter().map(|(fd, flags)| PollFd::from_borrowed_fd(*fd, *flags)).collect();
        let second = rustix::event::Timespec { tv_sec: 1, tv_nsec: 0 };
        poll(&mut polled, self.taps.iter().any(Tap::is_blocked).then_some(&second))?;
        let ready = polled.iter().zip(sources).filter(|(fd, _)| !fd.revents().is_empty());
        Ok(ready.map(|(_, source)| source).collect())
    }

    fn accept(&mut self) {
        if let Ok((stream, _)) = self.listener.accept() {
            // A client that stalls in the middle of a message must not block the pod.
            let _ = stream.set_read_timeout(Some(IO_TIMEOUT));
            let _ = stream.set_write_timeout(Some(IO_TIMEOUT));
            let id = self.next_connection;
            self.next_connection += 1;
            self.connections.insert(id, Connection { stream, watches: false, terminal: None });
        }
    }

    fn serve(&mut self, id: u64) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let Ok(Some(request)) = socket::read(&mut connection.stream) else {
            self.close_connection(id);
            return;
        };
        if matches!(request, Request::Start(_) | Request::Exec { .. }) && socket::is_closed(&connection.stream) {
            // The caller timed out while the request was queued, and counts it as failed.
            return self.close_connection(id);
        }
        let reply = match request {
            Request::Start(spec) => match (spec.options.attach, self.start_container(*spec)) {
                (true, Reply::Started(state)) => {
                    self.send(id, &Reply::Started(state.clone()), &[]);
                    self.attach(id, &state.id)
                }
                (_, reply) => Some(reply),
            },
            Request::Exec { id: container, args, tty, stdin, options } => {
                self.exec(id, &container, &args, tty, stdin, options)
            }
            Request::Attach { id: container } => self.attach(id, &container),
            Request::Resize { columns, rows } => {
                if let Some(terminal) = self.connections.get(&id).and_then(|client| client.terminal.as_ref()) {
                    sys::set_window_size(terminal.as_fd(), columns, rows);
                }
                None
            }
            Request::Kill => {
                let command = self.commands.iter().find(|(_, command)| command.connection == id);
                if let Some((pid, _)) = command {
                    let _ = sys::kill(*pid, libc::SIGKILL);
                }
                None
            }
            Request::Signal { id: container, signal } => Some(self.signal(&container, signal)),
            Request::CloseStdin { id: container } => {
                drop(self.find(&container).and_then(|entry| entry.stdin.take()));
                Some(Reply::Done)
            }
            Request::ReopenLog { id: container } => Some(self.reopen(&container)),
            Request::Remove { id: container } => {
                self.reap();
                self.containers.retain(|entry| entry.state.id != container || entry.state.exit.is_none());
                let _ = std::fs::remove_file(exit_file(&self.config.dir, &container));
                Some(Reply::Done)
            }
            Request::List => Some(Reply::Pod(Pod {
                pid: i32::try_from(std::process::id()).unwrap_or(0),
                containers: self.containers.iter().map(|entry| entry.state.clone()).collect(),
            })),
            Request::Watch => {
                if let Some(connection) = self.connections.get_mut(&id) {
                    connection.watches = true;
                }
                Some(Reply::Done)
            }
            Request::Stop => {
                self.stop();
                Some(Reply::Done)
            }
        };
        if let Some(reply) = reply {
            self.send(id, &reply, &[]);
        }
    }

    fn send(&mut self, id: u64, reply: &Reply, fds: &[OwnedFd]) {
        let Some(connection) = self.connections.get(&id) else { return };
        if socket::write(&connection.stream, reply, fds).is_err() {
            self.close_connection(id);
        }
    }

    /// Drops a connection and its attachments.
    fn close_connection(&mut self, id: u64) {
        self.connections.remove(&id);
        // Output written before the container exited is still delivered.
        self.taps.retain(|tap| tap.connection != id || tap.has_ended());
        for entry in &mut self.containers {
            entry.attached.retain(|attached| *attached != id);
        }
    }

    fn find(&mut self, id: &str) -> Option<&mut ContainerEntry> {
        self.containers.iter_mut().find(|entry| entry.state.id == id)
    }

    fn start_container(&mut self, spec: Container) -> Reply {
        if let Some(existing) = self.find(&spec.id) {
            // A retry by a daemon that missed the reply.
            return Reply::Started(existing.state.clone());
        }
        let mut log = match Log::open(&spec.log_path, spec.log_limits) {
            Ok(log) => log,
            Err(error) => {
                let message = format!("cannot open the log {}: {error}", spec.log_path.display());
                return Reply::Failed { reason: "CreateContainerError".to_owned(), message };
            }
        };
        log.keeps_carriage_returns = spec.options.exact_output;
        let target =
            spec.target.as_ref().map(|target| self.find(target).and_then(|entry| entry.state.pid).ok_or(target));
        let target_pid = match target.transpose() {
            Ok(pid) => pid.or(spec.options.pid_namespace_of).or(self.pause),
            Err(target) => return not_running(target),
        };
        match container::start(&spec, &self.config.dir, self.users.as_ref(), target_pid) {
            Err((reason, message)) => {
                log.finish(0, sys::now());
                Reply::Failed { reason, message }
            }
            Ok(Started { pid, user, hooks, streams: Streams { stdin, stdout, stderr, terminal } }) => {
                let state = ContainerState {
                    id: spec.id.clone(),
                    name: spec.name.clone(),
                    attempt: spec.attempt,
                    image: spec.image.clone(),
                    mounted: spec.mounts.iter().filter_map(|mount| Some(mount.image.as_ref()?.id.clone())).collect(),
                    pid: Some(pid),
                    user,
                    started_at: sys::now(),
                    exit: None,
                };
                let stdout = stdout.or_else(|| terminal.as_ref().and_then(|terminal| terminal.try_clone().ok()));
                for output in [&stdout, &stderr].into_iter().flatten() {
                    let _ = sys::set_nonblocking(output.as_fd());
                }
                let outputs = [stdout, stderr];
                self.containers.push(ContainerEntry {
                    spec,
                    state: state.clone(),
                    log,
                    stdin,
                    terminal,
                    outputs,
                    attached: Vec::new(),
                    hooks,
                });
                Reply::Started(state)
            }
        }
    }

    fn exec(
        &mut self,
        connection: u64,
        id: &str,
        args: &[String],
        tty: bool,
        stdin: bool,
        options: ExecOptions,
    ) -> Option<Reply> {
        let entry = self.containers.iter().find(|entry| entry.state.id == id);
        let Some(entry) = entry else { return Some(not_found(id)) };
        let Some(pid) = entry.state.pid else { return Some(not_running(id)) };
        match exec::start(&entry.spec, self.users.as_ref(), pid, args, tty, stdin, options) {
            Err((reason, message)) => Some(Reply::Failed { reason, message }),
            Ok((pid, streams)) => {
                self.commands.insert(pid, ExecProcess { connection });
                let Streams { stdin, stdout, stderr, terminal } = streams;
                let (present, fds) = match &terminal {
                    Some(terminal) => {
                        let (input, output) = (terminal.try_clone().ok(), terminal.try_clone().ok());
                        ([input.is_some(), output.is_some(), false], vec![input, output])
                    }
                    None => ([stdin.is_some(), stdout.is_some(), stderr.is_some()], vec![stdin, stdout, stderr]),
                };
                if let Some(client) = self.connections.get_mut(&connection) {
                    client.terminal = terminal;
                }
                let fds: Vec<OwnedFd> = fds.into_iter().flatten().collect();
                self.send(connection, &Reply::Streams { streams: present, pid }, &fds);
                None
            }
        }
    }

    fn attach(&mut self, connection: u64, id: &str) -> Option<Reply> {
        let Some(entry) = self.find(id) else { return Some(not_found(id)) };
        let Some(pid) = entry.state.pid else { return Some(not_running(id)) };
        let terminal = entry.terminal.as_ref().and_then(|fd| fd.try_clone().ok());
        let input = match &entry.terminal {
            Some(terminal) => terminal.try_clone().ok(),
            // Hand over the only descriptor, so the container sees EOF when the client closes it or disconnects.
            None if entry.spec.stdin_once => entry.stdin.take(),
            None => entry.stdin.as_ref().and_then(|fd| fd.try_clone().ok()),
        };
        let (mut sent, mut present, mut taps) = (Vec::new(), [input.is_some(), false, false], Vec::new());
        sent.extend(input);
        for stream in 0..2 {
            if entry.outputs[stream].is_none() {
                continue;
            }
            if let Ok((reader, writer)) = sys::pipe() {
                let _ = sys::set_nonblocking(writer.as_fd());
                sent.push(reader);
                present[stream + 1] = true;
                let mut tap = Tap::new(id, stream, connection, writer);
                tap.times_out = !entry.spec.options.exact_output;
                taps.push(tap);
            }
        }
        entry.attached.push(connection);
        self.taps.extend(taps);
        if let Some(client) = self.connections.get_mut(&connection) {
            client.terminal = terminal;
        }
        self.send(connection, &Reply::Streams { streams: present, pid }, &sent);
        None
    }

    fn signal(&mut self, id: &str, signal: i32) -> Reply {
        let Some(entry) = self.find(id) else { return not_found(id) };
        let Some(pid) = entry.state.pid else { return Reply::Done };
        match sys::kill(pid, signal) {
            Ok(()) => Reply::Done,
            Err(error) => Reply::Failed {
                reason: "KillContainerError".to_owned(),
                message: format!("cannot signal {pid}: {error}"),
            },
        }
    }

    fn reopen(&mut self, id: &str) -> Reply {
        let Some(entry) = self.find(id) else { return not_found(id) };
        match entry.log.reopen() {
            Ok(()) => Reply::Done,
            Err(error) => Reply::Failed { reason: "LogError".to_owned(), message: error.to_string() },
        }
    }

    /// Copies container output to its log and to attached clients.
    fn copy(&mut self, index: usize, stream: usize, buffer: &mut [u8]) {
        let Some(entry) = self.containers.get_mut(index) else { return };
        let Some(output) = entry.outputs[stream].as_ref() else { return };
        match rustix::io::read(output, &mut *buffer) {
            Ok(count @ 1..) => {
                let bytes = &buffer[..count];
                entry.log.write(stream, bytes, sys::now());
                for tap in self.taps.iter_mut().filter(|tap| tap.matches(&entry.state.id, stream)) {
                    tap.write(bytes, sys::now());
                }
            }
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => {}
            // EOF; a terminal reports it as EIO.
            Ok(_) | Err(_) => {
                entry.log.finish(stream, sys::now());
                entry.outputs[stream] = None;
                self.taps.iter_mut().filter(|tap| tap.matches(&entry.state.id, stream)).for_each(Tap::end);
            }
        }
    }

    fn reap(&mut self) {
        // Drain the signalfd. Signals coalesce, so exited children are found with `waitpid`.
        let _ = File::from(match self.children.try_clone() {
            Ok(fd) => fd,
            Err(_) => return,
        })
        .read(&mut [0; 1024]);
        let mut buffer = vec![0; CHUNK];
        while let Some((pid, status)) = sys::reap() {
            let (code, signal) = sys::exit_of(status);
            let mut exit = Exit { code, signal, oom_killed: false, at: sys::now() };
            if self.pause == Some(pid) {
                // The kernel kills the whole PID namespace with its init and allows no new processes, so the pod is
                // lost.
                return self.stop();
            }
            if let Some(command) = self.commands.remove(&pid) {
                self.send(command.connection, &Reply::Ended(exit), &[]);
                continue;
            }
            let Some(index) = self.containers.iter().position(|entry| entry.state.pid == Some(pid)) else { continue };
            // Drain the output that is still in the pipes.
            for stream in 0..2 {
                for _ in 0..64 {
                    let before = self.containers[index].outputs[stream].is_some();
                    let more = self.containers[index].outputs[stream].as_ref().is_some_and(readable);
                    if !before || !more {
                        break;
                    }
                    self.copy(index, stream, &mut buffer);
                }
            }
            let entry = &mut self.containers[index];
            exit.oom_killed = code != 0 && entry.spec.oom_file.as_deref().is_some_and(was_oom_killed);
            let has_joined = entry.spec.target.is_some() || entry.spec.options.pid_namespace_of.is_some();
            if entry.spec.host_pid || has_joined || self.pause.is_some() {
                // Without a private PID namespace, the kernel does not kill the container's remaining processes.
                cgroup::kill_all(&entry.spec.cgroups);
            }
            if let Some(hooks) = entry.hooks.take() {
                hooks.poststop();
            }
            entry.state.pid = None;
            entry.state.exit = Some(exit.clone());
            entry.stdin = None;
            let (id, attached) = (entry.state.id.clone(), std::mem::take(&mut entry.attached));
            write_exit_file(&self.config.dir, &entry.state);
            for attached in attached {
                self.send(attached, &Reply::Ended(exit.clone()), &[]);
            }
            let watchers: Vec<u64> =
                self.connections.iter().filter(|(_, client)| client.watches).map(|(id, _)| *id).collect();
            for watcher in watchers {
                self.send(watcher, &Reply::Exited { id: id.clone(), exit: exit.clone() }, &[]);
            }
        }
    }

    /// Kills every container. The daemon does the remaining cleanup.
    fn stop(&mut self) {
        for entry in &self.containers {
            if let Some(pid) = entry.state.pid {
                let _ = sys::kill(pid, libc::SIGKILL);
            }
        }
        if let Some(pid) = self.pause.take() {
            let _ = sys::kill(pid, libc::SIGKILL);
        }
        // Wait for the exits, which are prompt unless a process is blocked in the kernel, so that none is orphaned.
        for _ in 0..500 {
            self.reap();
            if self.containers.iter().all(|entry| entry.state.pid.is_none()) {
                break;
            }
            std::thread::sleep(std::time::Duration::from_millis(2));
        }
        let _ = std::fs::remove_file(self.config.dir.join(SOCKET));
        self.stopping = true;
    }
}

fn readable(fd: &OwnedFd) -> bool {
    let mut fds = [PollFd::new(fd, PollFlags::IN)];
    let now = rustix::event::Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut fds, Some(&now)).is_ok_and(|count| count > 0)
}

fn not_found(id: &str) -> Reply {
    Reply::Failed { reason: "ContainerNotFound".to_owned(), message: format!("container {id} not found") }
}

fn not_running(id: &str) -> Reply {
    Reply::Failed { reason: "ContainerNotRunning".to_owned(), message: format!("container {id} is not running") }
}

fn exit_file(dir: &Path, id: &str) -> std::path::PathBuf {
    dir.join(format!("exit-{id}.json"))
}

/// Writes a container's exit file, so that a daemon can read the status after this shim is gone.
fn write_exit_file(dir: &Path, state: &ContainerState) {
    let (path, temporary) = (exit_file(dir, &state.id), dir.join("exit.tmp"));
    let written =
        serde_json::to_vec(state).map_err(std::io::Error::from).and_then(|bytes| std::fs::write(&temporary, bytes));
    if let Err(error) = written.and_then(|()| std::fs::rename(&temporary, &path)) {
        eprintln!("cannot write {}: {error}", path.display());
    }
}

/// Returns whether the file reports an OOM kill: `oom_kill N` in both cgroup versions.
fn was_oom_killed(path: &Path) -> bool {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.lines().filter_map(|line| line.strip_prefix("oom_kill ")).any(|count| count.trim() != "0")
}

/// Returns a signalfd that becomes readable when a child exits.
fn child_signals() -> std::io::Result<OwnedFd> {
    use std::os::fd::FromRawFd;
    // SAFETY: the set outlives the calls, and the new descriptor has no other owner.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        libc::sigaddset(&raw mut set, libc::SIGCHLD);
        sys::check(libc::sigprocmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut()))?;
        let fd = sys::check(libc::signalfd(-1, &raw const set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK))?;
        Ok(OwnedFd::from_raw_fd(fd))
    }
}
