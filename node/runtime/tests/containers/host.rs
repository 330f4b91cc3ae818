//! Independence from the host's mount options and from the way the engine was started.

use std::fs;
use std::path::Path;
use std::process::Command;

use corten_runtime::PodSpec;
use rustix::mount::{MountFlags, UnmountFlags, mount_bind, mount_remount, unmount};

use crate::fixture::{Fixture, run};

/// Runs the current test again in a child process started through `wrapper`. Returns true in that child.
fn under(wrapper: &[&str]) -> bool {
    const WRAPPED_VARIABLE: &str = "CORTEN_TEST_WRAPPED";
    if std::env::var_os(WRAPPED_VARIABLE).is_some() {
        return true;
    }
    if Fixture::new().is_some() {
        let mut command = Command::new(wrapper[0]);
        command.args(&wrapper[1..]).arg(std::env::current_exe().expect("the test program"));
        command.args(["--exact", std::thread::current().name().expect("the test's name")]);
        let output = command.env(WRAPPED_VARIABLE, "1").output().expect("the wrapper runs");
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        assert!(stdout.contains("ok. 1 passed"), "{stdout}{stderr}");
    }
    false
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_run_directory_may_be_longer_than_a_socket_address() {
    let Some(mut fixture) = Fixture::new() else { return };
    fixture.config.run_dir.push("d".repeat(120));
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let result = run(&fixture, &engine, &mut events, fixture.container("c", &["testbox", "echo", "runs"])).await;
    assert_eq!(result, (0, "runs".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_run_with_noexec_directories_under_every_memfd_policy() {
    // The policy belongs to the PID namespace.
    if !under(&["unshare", "--pid", "--fork", "--mount-proc"]) {
        return;
    }
    assert_eq!(std::process::id(), 1);
    let sysctl = Path::new("/proc/sys/vm/memfd_noexec");
    let inherited = fs::read_to_string(sysctl).map_or(2, |text| text.trim().parse().expect("a number"));
    for policy in inherited..=2 {
        if sysctl.exists() {
            fs::write(sysctl, policy.to_string()).expect("set");
        }
        let fixture = Fixture::new().expect("a fixture");
        let directory = fixture.dir.path();
        mount_bind(directory, directory).expect("mounted");
        let flags = MountFlags::BIND | MountFlags::NOEXEC | MountFlags::NOSUID | MountFlags::NODEV;
        mount_remount(directory, flags, "").expect("restricted");
        let engine = fixture.engine().await;
        let mut events = engine.events();
        let pod = engine.create_pod(PodSpec { share_pid: true, ..Fixture::pod("u") }).await.expect("a pod");
        let result = run(&fixture, &engine, &mut events, fixture.container("c", &["testbox", "echo", "runs"])).await;
        assert_eq!(result, (0, "runs".to_owned()), "policy {policy}");
        let name = fs::read_to_string(pod.netns.expect("a namespace").with_file_name("../comm"));
        assert_eq!(name.expect("readable"), "corten-shim\n");
        unmount(directory, UnmountFlags::DETACH).expect("unmounted");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containers_inherit_nothing_from_the_engines_parent() {
    let script = "umask 077; ulimit -S -n 200; ulimit -S -s 4096; ulimit -S -t 900; exec 9</dev/null
        echo 700 >/proc/self/oom_score_adj
        exec nice -n 5 chrt --batch 0 ionice -c 2 -n 7 setarch -R env --ignore-signal=HUP,QUIT --block-signal=USR1 \"$@\"";
    if !under(&["sh", "-c", script, "sh"]) {
        return;
    }
    let fixture = Fixture::new().expect("a fixture");
    let engine = fixture.engine().await;
    let mut one_cpu = rustix::thread::CpuSet::new();
    let cpus = rustix::thread::sched_getaffinity(None).expect("read").count();
    one_cpu.set(rustix::thread::sched_getcpu());
    rustix::thread::sched_setaffinity(None, &one_cpu).expect("pinned");
    rustix::thread::disable_transparent_huge_pages(true).expect("disabled");
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let spec = corten_runtime::ContainerSpec { oom_score_adj: 900, ..fixture.container("c", &["testbox", "sleep"]) };
    let pid = engine.start_container(spec, &fixture.images).await.expect("starts").pid.expect("runs");
    let read = |file: &str| {
        let text = fs::read_to_string(format!("/proc/{pid}/{file}")).expect(file);
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    for (file, expected) in [
        ("status", "Umask: 0022"),
        ("status", "SigBlk: 0000000000000000"),
        ("limits", "Max cpu time unlimited"),
        ("limits", "Max stack size 8388608"),
        ("personality", "00000000"),
        ("status", "THP_enabled: 1"),
        ("oom_score_adj", "900"),
    ] {
        assert!(read(file).contains(expected), "{expected}: {}", read(file));
    }
    let after =
        |file, label| read(file).split_once(label).expect(label).1.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let ignored = u64::from_str_radix(&after("status", "SigIgn: ")[0], 16).expect("a mask");
    assert_eq!(ignored & !(1 << (libc::SIGPIPE - 1)), 0, "the program ignores SIGPIPE itself");
    let (files, stat) = (after("limits", "Max open files "), after("stat", ") "));
    assert_eq!(files[0], files[1]);
    assert_eq!([&stat[16], &stat[38]], ["0", "0"], "nice value and scheduling policy");
    assert!(!read("environ").contains("CORTEN") && !Path::new(&format!("/proc/{pid}/fd/9")).exists());
    assert!(rustix::thread::sched_getaffinity(rustix::process::Pid::from_raw(pid)).expect("read").count() >= cpus);
    let io = Command::new("ionice").args(["-p", &pid.to_string()]).output().expect("ionice");
    assert!(io.status.success() && !String::from_utf8_lossy(&io.stdout).contains("prio 7"), "{io:?}");
}
