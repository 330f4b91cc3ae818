//! The administrator's commands, run in the namespaces of the calling thread.

use std::process::{Child, Command, Stdio};

fn command(script: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-ec", script]).env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").stdin(Stdio::null());
    command
}

/// Runs a script that must succeed; returns both of its output streams.
pub(crate) fn sh(script: &str) -> String {
    let output = command(script).output().expect("a shell");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{script}: {}\n{text}", output.status);
    text
}

/// A background program, killed on drop.
pub(crate) struct Daemon(Child);

impl Daemon {
    pub(crate) fn start(program: &str) -> Self {
        Self(command(&format!("exec {program}")).spawn().expect("a shell"))
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Moves the calling thread, and the threads that it starts, to a private mount namespace.
#[expect(unsafe_code, reason = "unshare is unsafe because of flags that are not used here")]
pub(crate) fn unshare_mounts() {
    use rustix::mount::{MountPropagationFlags, mount_change};
    // SAFETY: the descriptor table stays shared.
    unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWNS) }.expect("a mount namespace");
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).expect("private mounts");
}
