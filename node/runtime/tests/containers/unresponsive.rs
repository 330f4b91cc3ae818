//! Shims that are stopped or hung.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use corten_runtime::{ContainerSpec, Engine, ExecSpec, PodSpec, purge, running_pods};
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, waitpid};

use crate::fixture::{Fixture, wait_for_exit};

async fn until(what: &str, holds: impl Fn() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), wait).await.expect(what);
}

/// Starts a pod with one container `c`, and returns the pids of its shim and of the container. In the host's PID
/// namespace the container is not process 1, so every signal has its default effect.
async fn start(fixture: &Fixture, engine: &Engine) -> [Pid; 2] {
    let spec = PodSpec { host_pid: true, grace: Duration::from_secs(600), ..Fixture::pod("u") };
    let netns = engine.create_pod(spec).await.expect("a pod").netns.expect("a namespace");
    let spec = ContainerSpec { stop_signal: libc::SIGUSR1, ..fixture.container("c", &["testbox", "sleep"]) };
    let container = engine.start_container(spec, &fixture.images).await.expect("starts").pid;
    let shim = netns.iter().nth(2).and_then(|pid| pid.to_str()?.parse().ok());
    [shim, container].map(|pid| pid.and_then(Pid::from_raw).expect("a pid"))
}

/// Hangs a shim in a way that SIGCONT does not undo. Returns the file and the value that thaw it.
async fn freeze(shim: Pid) -> (PathBuf, &'static str) {
    let cgroups = fs::read_to_string(format!("/proc/{}/cgroup", shim.as_raw_nonzero())).expect("readable");
    let (_, path) = cgroups.lines().next().and_then(|line| line.split_once(":/")).expect("a cgroup");
    let v1 = PathBuf::from(format!("/sys/fs/cgroup/freezer/{path}/freezer.state"));
    let v2 = PathBuf::from(format!("/sys/fs/cgroup/{path}/cgroup.freeze"));
    let (file, [on, off, state, done]) = match v1.exists() {
        true => (v1, ["FROZEN", "THAWED", "freezer.state", "FROZEN"]),
        false => (v2, ["1", "0", "cgroup.events", "frozen 1"]),
    };
    assert!(path.ends_with("/podu/shim"), "{path}");
    fs::write(&file, on).expect("frozen");
    until("it freezes", || fs::read_to_string(file.with_file_name(state)).is_ok_and(|text| text.contains(done))).await;
    (file, off)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_shim_is_continued_and_a_purge_uses_the_stop_signal() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    let [shim, _] = start(&fixture, &engine).await;
    kill_process(shim, Signal::STOP).expect("stopped");
    purge(&fixture.config).await.expect("purged");
    assert_eq!(wait_for_exit(&mut events, "c").await.signal, libc::SIGUSR1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hung_shims_pod_is_adopted_and_its_exits_are_reported_on_recovery() {
    let Some(fixture) = Fixture::new() else { return };
    let first = fixture.engine().await;
    let [shim, container] = start(&fixture, &first).await;
    let before = first.list().await.expect("listed");
    let (freezer, thawed) = freeze(shim).await;
    let second = fixture.engine().await;
    second.adopt().await.expect("adopted");
    assert_eq!(second.list().await.expect("listed"), before);
    second.create_pod(Fixture::pod("other")).await.expect("other pods start");
    assert_eq!(running_pods(&fixture.config).await, 1);
    kill_process(container, Signal::USR1).expect("signalled");
    fs::write(freezer, thawed).expect("thawed");
    assert_eq!(wait_for_exit(&mut second.events(), "c").await.signal, libc::SIGUSR1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hung_shims_pod_can_be_stopped_and_removed() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let pids = start(&fixture, &engine).await;
    freeze(pids[0]).await;
    engine.signal("u", "c", libc::SIGTERM).await.expect("signalled");
    assert_eq!(wait_for_exit(&mut engine.events(), "c").await.code, 137, "the real code is unknown");
    assert!(engine.list().await.expect("listed")[0].containers[0].exit.is_some());
    engine.remove_pod("u").await.expect("removed");
    assert!(pids.iter().all(|pid| fs::read_link(format!("/proc/{}/exe", pid.as_raw_nonzero())).is_err()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_timed_out_does_not_run_when_the_shim_recovers() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let [shim, _] = start(&fixture, &engine).await;
    let (freezer, thawed) = freeze(shim).await;
    let write = |path: &str| {
        let args = ["testbox", "write", path, "x"].map(str::to_owned).into();
        engine.exec("u", "c", ExecSpec { args, ..ExecSpec::default() })
    };
    assert!(tokio::time::timeout(Duration::from_millis(200), write("/late")).await.is_err());
    fs::write(freezer, thawed).expect("thawed");
    assert_eq!(write("/next").await.expect("runs").exit.await, Ok(0));
    assert_eq!(["late", "next"].map(|name| engine.writable_layer("c").join(name).exists()), [false, true]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purge_sends_the_stop_signal_past_a_hung_shim() {
    let Some(fixture) = Fixture::new() else { return };
    // This process inherits the container when the shim is killed, and so can read its exit status.
    set_child_subreaper(Some(getpid())).expect("set");
    let engine = fixture.engine().await;
    let [shim, container] = start(&fixture, &engine).await;
    freeze(shim).await;
    purge(&fixture.config).await.expect("purged");
    waitpid(Some(shim), WaitOptions::empty()).expect("reaped");
    let (_, status) = waitpid(Some(container), WaitOptions::empty()).expect("reaped").expect("a status");
    assert_eq!(status.terminating_signal(), Some(libc::SIGUSR1));
}
