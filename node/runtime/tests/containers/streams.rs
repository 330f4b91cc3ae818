//! Stdio streams of containers and exec processes.

use std::time::Duration;

use corten_runtime::{ExecSpec, Session};

use crate::fixture::{Fixture, read, run, wait_for_exit};

fn command(args: &[&str], tty: bool, stdin: bool) -> ExecSpec {
    ExecSpec { args: args.iter().map(|&arg| arg.to_owned()).collect(), tty, stdin, live: true }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_line_is_lost_when_a_container_exits_immediately() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let spec = fixture.container("talk", &["testbox", "log", "20000", "100"]);
    let (code, output) = run(&fixture, &engine, &mut events, spec).await;
    // The exit is reported only after all output is in the log.
    assert_eq!((code, output.lines().count()), (0, 20_000));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stdin_once_closes_stdin_after_the_first_attach() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let mut spec = fixture.container("cat", &["testbox", "cat-stdin"]);
    (spec.stdin, spec.stdin_once) = (true, true);
    engine.start_container(spec, &fixture.images).await.expect("starts");
    let Session { stdin, stdout, exit, .. } = engine.attach("u", "cat").await.expect("attaches");
    let stdin = stdin.expect("stdin");
    rustix::io::write(&stdin, b"all there is\n").expect("written");
    drop(stdin);
    let waited = tokio::time::timeout(Duration::from_secs(5), exit).await.expect("it ends with its input");
    assert_eq!(waited, Ok(0));
    assert_eq!(read(stdout.expect("stdout")).await, "all there is\n");
    wait_for_exit(&mut events, "cat").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_attached_reader_gets_all_output() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let mut spec = fixture.container("cat", &["testbox", "cat-stdin"]);
    (spec.stdin, spec.stdin_once) = (true, true);
    engine.start_container(spec, &fixture.images).await.expect("starts");
    let Session { stdin, stdout, exit, .. } = engine.attach("u", "cat").await.expect("attaches");
    let line = format!("{:0>1023}\n", 7);
    let all = line.repeat(600);
    let writing = tokio::task::spawn_blocking({
        let all = all.clone();
        move || std::io::Write::write_all(&mut std::fs::File::from(stdin.expect("stdin")), all.as_bytes())
    });
    tokio::time::sleep(Duration::from_millis(300)).await;
    let received = read(stdout.expect("stdout")).await;
    writing.await.expect("done").expect("written");
    assert!(received == all, "{} of {} bytes", received.len(), all.len());
    assert_eq!(exit.await, Ok(0));
    assert_eq!(fixture.output("cat").lines().count(), 600);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_abandoned_exec_process_is_killed() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    engine.start_container(fixture.container("main", &["testbox", "sleep"]), &fixture.images).await.expect("starts");
    let count = async || {
        let session = engine.exec("u", "main", command(&["testbox", "ls", "/proc"], false, false)).await.expect("runs");
        let text = read(session.stdout.expect("stdout")).await;
        text.lines().filter(|name| name.parse::<u32>().is_ok()).count()
    };
    let slow = engine.exec("u", "main", command(&["testbox", "sleep"], false, false)).await.expect("runs");
    assert_eq!(count().await, 3);
    drop(slow);
    for _ in 0..100 {
        if count().await == 2 {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("the exec process is still running");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_terminal_has_a_size() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    engine.start_container(fixture.container("main", &["testbox", "sleep"]), &fixture.images).await.expect("starts");
    let session = engine.exec("u", "main", command(&["testbox", "shell"], true, true)).await.expect("runs");
    let (stdin, stdout) = (session.stdin.expect("stdin"), session.stdout.expect("stdout"));
    session.resize.send((97, 31)).await.expect("sent");
    for _ in 0..100 {
        let size = rustix::termios::tcgetwinsize(&stdout).expect("a terminal");
        if (size.ws_col, size.ws_row) == (97, 31) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let size = rustix::termios::tcgetwinsize(&stdout).expect("a terminal");
    assert_eq!((size.ws_col, size.ws_row), (97, 31));
    rustix::io::write(&stdin, b"tty\nexit 5\n").expect("written");
    assert_eq!(session.exit.await, Ok(5));
    assert!(read(stdout).await.contains("a terminal"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn terminals_come_from_the_containers_devpts() {
    use std::os::unix::fs::MetadataExt;
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    for (user_namespace, first_id) in [(false, 0), (true, corten_shim::IDS_PER_POD)] {
        engine.create_pod(corten_runtime::PodSpec { user_namespace, ..Fixture::pod("u") }).await.expect("a pod");
        let mut spec = fixture.container("c", &["testbox", "sleep"]);
        (spec.tty, spec.read_only_root, spec.user.uid) = (true, true, Some(1000));
        let pid = engine.start_container(spec, &fixture.images).await.expect("starts").pid.expect("runs");
        let args = ["testbox", "sleep"].map(str::to_owned).into();
        let _session =
            engine.exec("u", "c", ExecSpec { args, tty: true, stdin: true, live: true }).await.expect("runs");
        let stat = |path: &str| std::fs::metadata(format!("/proc/{pid}/{path}")).expect(path);
        let inode = |path: &str| (stat(path).dev(), stat(path).ino());
        assert_eq!([inode("fd/0"), inode("root/dev/console")], [inode("root/dev/pts/0"); 2]);
        for terminal in ["root/dev/pts/0", "root/dev/pts/1"].map(stat) {
            assert_eq!(
                (terminal.uid(), terminal.gid(), terminal.mode() & 0o777),
                (first_id + 1000, first_id + 5, 0o620)
            );
        }
        engine.remove_pod("u").await.expect("removed");
    }
}
