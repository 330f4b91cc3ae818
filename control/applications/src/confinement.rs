//! The child's side of a command: it gives up the machine's files and root's privileges before it does anything else.

use std::path::PathBuf;
use std::{fs, io};

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corten_base::Program;
use rustix::mount::{self, FsMountFlags, FsOpenFlags, MountAttrFlags};
use rustix::process::{self, DumpableBehavior, Gid, Resource, Rlimit, Uid};
use rustix::thread;
use serde::{Deserialize, Serialize};

/// The child process.
pub const PROGRAM: Program = Program::detached("corten-app");

/// The user and the group `nobody`.
const NOBODY: u32 = 65534;
const MAX_DATA_BYTES: u64 = 1 << 30;
const ROOT_SIZE: &str = "64m";
const KUBECONFIG: &str = "/kubeconfig";
/// The machine's files that name resolution needs.
const RESOLVER_FILES: [&str; 2] = ["/etc/hosts", "/etc/resolv.conf"];
/// One of the places in which TLS clients look for CA certificates.
const CA_BUNDLE: &str = "/etc/ssl/certs/ca-certificates.crt";

/// The message that the server writes to the child's standard input.
#[derive(Serialize, Deserialize)]
pub(crate) struct Input {
    arguments: Vec<String>,
    /// The path and the content of every file that the command can read.
    files: Vec<(PathBuf, String)>,
}

impl Input {
    /// Adds the files that a client needs to reach the application's hosts. It blocks while it reads them.
    pub(crate) fn new(mut arguments: Vec<String>, kubeconfig: String) -> Self {
        arguments.push(format!("--kubeconfig={KUBECONFIG}"));
        let read = |path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
        let pem = |der| format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", STANDARD.encode(der));
        let authorities = rustls_native_certs::load_native_certs().certs.into_iter().map(pem).collect();
        let mut files = vec![(KUBECONFIG.into(), kubeconfig), (CA_BUNDLE.into(), authorities)];
        files.extend(RESOLVER_FILES.map(|path| (path.into(), read(path))));
        Self { arguments, files }
    }
}

/// Confines this process, and returns the arguments of its command. It must not have started a thread yet.
pub fn confine() -> anyhow::Result<Vec<String>> {
    let Input { arguments, files } = serde_json::from_reader(io::stdin().lock()).context("cannot read the command")?;
    enter_empty_root().context("cannot change the root directory")?;
    drop_privileges().context("cannot drop privileges")?;
    populate(&files).context("cannot write the command's files")?;
    Ok(arguments)
}

/// The tmpfs is attached to no directory, so no other process sees it, and it ends with this one.
fn enter_empty_root() -> io::Result<()> {
    let context = mount::fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    mount::fsconfig_set_string(&context, "size", ROOT_SIZE)?;
    mount::fsconfig_create(&context)?;
    let root = mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::MOUNT_ATTR_NOEXEC)?;
    process::fchdir(&root)?;
    Ok(process::chroot(".")?)
}

fn drop_privileges() -> io::Result<()> {
    process::setrlimit(Resource::Data, Rlimit { current: Some(MAX_DATA_BYTES), maximum: Some(MAX_DATA_BYTES) })?;
    let (user, group) = (Uid::from_raw(NOBODY), Gid::from_raw(NOBODY));
    thread::set_thread_groups(&[])?;
    thread::set_thread_res_gid(group, group, group)?;
    thread::set_thread_res_uid(user, user, user)?;
    thread::set_no_new_privs(true)?;
    // Other processes of `nobody` must not read the token through /proc or ptrace.
    Ok(process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

fn populate(files: &[(PathBuf, String)]) -> io::Result<()> {
    fs::create_dir("/tmp")?;
    files.iter().try_for_each(|(path, content)| {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(path, content)
    })
}
