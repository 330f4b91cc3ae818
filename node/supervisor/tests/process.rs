//! Supervises a shell, which reads its commands from the connection.

#![expect(clippy::unwrap_used, reason = "test fixtures")]

use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use corten_supervisor::{Launch, MoveToCgroup, Process, descriptors};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

const TIMEOUT: Duration = Duration::from_secs(30);
const SHORT_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns the process and its directory in `/proc`. Moving it to a cgroup fails, which must not be fatal.
async fn spawn(copy_dir: Option<&Path>) -> (Process, PathBuf) {
    let pid = Arc::new(AtomicU32::new(0));
    let moved = Arc::clone(&pid);
    let move_to_cgroup: MoveToCgroup = Arc::new(move |pid| {
        moved.store(pid, Ordering::Relaxed);
        Err(io::ErrorKind::PermissionDenied.into())
    });
    let (stream, stdin) = UnixStream::pair().unwrap();
    let stdin = stdin.into_std().unwrap();
    stdin.set_nonblocking(false).unwrap();
    let program = Path::new("/bin/sh");
    let launch = Launch {
        program: corten_base::Program::detached("sh"),
        binary: program,
        copy_dir,
        stdin: stdin.into(),
        move_to_cgroup: &move_to_cgroup,
    };
    let process = Process::spawn(launch, stream).await.unwrap();
    (process, format!("/proc/{}", pid.load(Ordering::Relaxed)).into())
}

async fn run(process: &mut Process, command: &str, timeout: Duration) -> io::Result<String> {
    let exchange = process.exchange(timeout, |stream| async move {
        stream.write_all(format!("{command}\n").as_bytes()).await?;
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line).await?;
        Ok(line)
    });
    exchange.await
}

#[tokio::test]
async fn a_process_inherits_neither_the_directory_nor_the_environment() {
    assert!(std::env::var_os("CARGO_PKG_NAME").is_some());
    let (mut process, _) = spawn(None).await;
    assert_eq!(run(&mut process, "echo $0 $PWD $CARGO_PKG_NAME >&0", TIMEOUT).await.unwrap(), "sh /\n");
}

#[tokio::test]
async fn a_copy_is_unlinked_and_the_original_is_the_fallback() {
    let directory = tempfile::tempdir().unwrap();
    let (_process, proc) = spawn(Some(directory.path())).await;
    assert!(proc.join("exe").read_link().unwrap().ends_with("sh (deleted)"));
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
    let (_process, proc) = spawn(Some(&directory.path().join("missing"))).await;
    assert_eq!(proc.join("exe").read_link().unwrap(), Path::new("/bin/sh").canonicalize().unwrap());
}

#[tokio::test]
async fn a_process_that_does_not_respond_is_killed() {
    let (mut process, _) = spawn(None).await;
    assert_eq!(run(&mut process, ":", SHORT_TIMEOUT).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    tokio::time::timeout(TIMEOUT, process.disconnected()).await.unwrap();
}

#[tokio::test]
async fn a_process_that_does_not_exit_is_killed_and_reaped() {
    let (process, proc) = spawn(None).await;
    assert!(proc.exists());
    process.wait_or_kill(Duration::from_secs(1)).await;
    assert!(!proc.exists());
}

#[tokio::test]
async fn a_stale_control_socket_has_no_process() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("control.sock");
    assert!(Process::adopt(&path).await.is_none());
    std::fs::write(&path, "").unwrap();
    assert!(Process::adopt(&path).await.is_none());
}

#[tokio::test]
async fn descriptors_arrive_with_their_bytes() {
    let (mut sender, mut receiver) = UnixStream::pair().unwrap();
    let (mut reader, writer) = io::pipe().unwrap();
    descriptors::send(&mut sender, b"ab", &[writer.as_fd()]).await.unwrap();
    descriptors::send(&mut sender, b"cd", &[]).await.unwrap();
    assert!(descriptors::send(&mut sender, b"x", &[writer.as_fd(); 254]).await.is_err());
    drop((writer, sender));

    let mut bytes = [0; 4];
    let [fd] = descriptors::receive(&mut receiver, &mut bytes).await.unwrap().try_into().unwrap();
    assert_eq!(&bytes, b"abcd");
    std::fs::File::from(fd).write_all(b"!").unwrap();
    let mut received = [0];
    reader.read_exact(&mut received).unwrap();
    assert_eq!(&received, b"!");
    let error = descriptors::receive(&mut receiver, &mut bytes).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
}
