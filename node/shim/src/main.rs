//! The shim: one small process per pod that is the parent of its containers, writes their logs and records their exit
//! status.
//!
//! It outlives the daemon. It is single-threaded, so a forked child may run any code before exec. It keeps the pod's
//! network, IPC and UTS namespaces alive by being a member of them.
//!
//! When invoked as `corten-oci`, it creates one process for an OCI bundle and exits (`oci.rs`).

#![expect(unsafe_code, reason = "the shim needs raw fork, namespace and descriptor calls")]
#![expect(clippy::disallowed_methods, reason = "the shim is a separate program: it reads the clock and calls exit")]

mod app_armor;
mod cgroup;
mod container;
mod exec;
mod exec_hint;
mod inherited;
mod init;
mod lifecycle;
mod log;
mod namespaces;
mod oci;
mod pid_namespace;
mod report;
mod root;
mod seccomp;
mod security;
mod server;
mod socket;
mod stdio;
mod sys;
mod sysctls;
mod tap;
mod user_namespace;

use std::io::{Read, Write};

use corten_shim::PodConfig;

fn main() {
    // The kernel names the process after the descriptor number that it was executed from.
    let _ = rustix::thread::set_name(c"corten-shim");
    match std::env::args().next().as_deref() {
        Some(pid_namespace::PAUSE) => pid_namespace::pause(),
        Some(corten_shim::bundle::PROGRAM) => std::process::exit(oci::main()),
        _ => {}
    }
    let mut input = Vec::new();
    let _ = std::io::stdin().read_to_end(&mut input);
    let config: PodConfig = match serde_json::from_slice(&input) {
        Ok(config) => config,
        Err(error) => fail(&format!("invalid configuration on stdin (the shim must be started by corten): {error}")),
    };
    inherited::reset();
    // Daemonize: the parent waits until the child is ready, prints its PID and exits.
    let (reader, writer) = match sys::pipe() {
        Ok(pair) => pair,
        Err(error) => fail(&format!("cannot create a pipe: {error}")),
    };
    let mut groups = cgroup::Cgroups::new(&config.cgroups);
    match groups.fork(0) {
        Err(error) => fail(&format!("cannot fork: {error}")),
        Ok(Some(_)) => {
            drop(writer);
            let mut text = String::new();
            let _ = std::fs::File::from(reader).read_to_string(&mut text);
            match text.strip_prefix("ready ") {
                Some(pid) => println!("{pid}"),
                None => fail(if text.is_empty() { "the shim exited during startup" } else { &text }),
            }
        }
        Ok(None) => {
            drop(reader);
            let mut writer = std::fs::File::from(writer);
            match groups.enter().and_then(|()| server::Server::start(config)) {
                Err(message) => {
                    let _ = writer.write_all(message.as_bytes());
                }
                Ok(mut server) => {
                    let _ = write!(writer, "ready {}", std::process::id());
                    drop(writer);
                    server.run();
                }
            }
        }
    }
}

fn fail(message: &str) -> ! {
    eprintln!("{message}");
    std::process::exit(1)
}
