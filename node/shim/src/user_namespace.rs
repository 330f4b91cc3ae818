//! User namespaces, in which container root is an unprivileged user on the host.
//!
//! The shim stays in the host's user namespace so that it can set up mounts; only container processes enter the pod's.
//! The pod's other namespaces are owned by its user namespace, so container root has the usual privileges over them.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use corten_shim::IDS_PER_POD;
use corten_shim::bundle::IdMap;

use crate::security::{self, ResolvedUser};
use crate::sys;

/// Success message of a helper process, such as that of `UserNamespace::run`.
const DONE: &str = "done";

/// The user namespace of a pod or a bundle.
pub(crate) struct UserNamespace {
    namespace: OwnedFd,
    ids: Vec<IdMap>,
}

/// The ID that the kernel shows for unmapped IDs.
const OVERFLOW_ID: u32 = 65_534;

impl UserNamespace {
    /// Creates a pod's user namespace, mapped to host IDs from `first` up, and the `others` namespaces owned by it.
    /// This process joins only the latter.
    pub(crate) fn for_pod(first: u32, others: libc::c_int) -> io::Result<Self> {
        let (user_namespace, others) =
            Self::create(vec![IdMap { inside: 0, outside: first, size: IDS_PER_POD }], others)?;
        others.iter().try_for_each(|(namespace, kind)| sys::setns(namespace.as_fd(), *kind))?;
        Ok(user_namespace)
    }

    /// Creates the user namespace and the `others` namespaces owned by it, which are returned with their clone flags.
    pub(crate) fn create(ids: Vec<IdMap>, others: libc::c_int) -> io::Result<(Self, Vec<(OwnedFd, libc::c_int)>)> {
        let (reader, writer) = sys::pipe()?;
        let Some(pid) = sys::clone(libc::CLONE_NEWUSER | others)? else {
            // Keep the namespaces alive until the parent has opened them.
            drop(writer);
            let _ = File::from(reader).read(&mut [0]);
            sys::exit_now(0)
        };
        let map: String =
            ids.iter().map(|IdMap { inside, outside, size }| format!("{inside} {outside} {size}\n")).collect();
        for file in ["uid_map", "gid_map"] {
            fs::write(format!("/proc/{pid}/{file}"), &map)?;
        }
        let open = |kind: &str| File::open(format!("/proc/{pid}/ns/{kind}")).map(OwnedFd::from);
        let mut created = Vec::new();
        for (name, kind) in [("net", libc::CLONE_NEWNET), ("ipc", libc::CLONE_NEWIPC), ("uts", libc::CLONE_NEWUTS)] {
            if others & kind != 0 {
                created.push((open(name)?, kind));
            }
        }
        let namespace = open("user")?;
        drop(writer);
        Ok((Self { namespace, ids }, created))
    }

    /// Opens an existing user namespace.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let namespace = OwnedFd::from(File::open(path)?);
        let (reader, writer) = sys::pipe()?;
        let (joined, joined_end) = sys::pipe()?;
        // The mappings can only be read from a process in the namespace.
        let Some(pid) = sys::clone(0)? else {
            drop((writer, joined));
            let _ = sys::set_non_dumpable();
            if sys::setns(namespace.as_fd(), libc::CLONE_NEWUSER).is_ok() {
                let _ = File::from(joined_end).write_all(DONE.as_bytes());
                let _ = File::from(reader).read(&mut [0]);
            }
            sys::exit_now(0)
        };
        drop(joined_end);
        if File::from(joined).read(&mut [0])? == 0 {
            return Err(io::Error::other(format!("cannot join {}", path.display())));
        }
        let map = fs::read_to_string(format!("/proc/{pid}/uid_map"))?;
        drop(writer);
        Ok(Self { namespace, ids: map.lines().filter_map(parse_id_map).collect() })
    }

    /// Maps a container UID, or the GID of the same number, to the host ID.
    pub(crate) fn host_id(&self, id: u32) -> u32 {
        let found = self.ids.iter().find_map(|mapping| {
            let distance = id.checked_sub(mapping.inside).filter(|distance| *distance < mapping.size)?;
            mapping.outside.checked_add(distance)
        });
        found.unwrap_or(OVERFLOW_ID)
    }

    /// Enters the namespace as its root, with all capabilities there and none on the host.
    pub(crate) fn enter(&self) -> io::Result<()> {
        sys::setns(self.namespace.as_fd(), libc::CLONE_NEWUSER)?;
        security::switch_user(&ResolvedUser { uid: 0, gid: 0, groups: Vec::new(), home: String::new() })
    }

    /// Runs `work` in a child process as the namespace's root. Some pod settings can be changed only by that user.
    pub(crate) fn run(&self, work: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
        let failed = |error: io::Error| format!("cannot become root in the user namespace: {error}");
        let (reader, writer) = sys::pipe().map_err(failed)?;
        let Some(pid) = sys::clone(0).map_err(failed)? else {
            let _ = sys::set_non_dumpable();
            let done = self.enter().map_err(failed).and_then(|()| work());
            let _ = File::from(writer).write_all(done.err().as_deref().unwrap_or(DONE).as_bytes());
            sys::exit_now(0)
        };
        drop(writer);
        let mut message = String::new();
        File::from(reader).read_to_string(&mut message).map_err(failed)?;
        let _ = rustix::process::waitpid(rustix::process::Pid::from_raw(pid), rustix::process::WaitOptions::empty());
        match message.as_str() {
            DONE => Ok(()),
            "" => Err("the helper process in the user namespace died".to_owned()),
            _ => Err(message),
        }
    }

    /// Idmaps a detached mount, so that file owners appear with the same numbers in this namespace.
    pub(crate) fn idmap_mount(&self, mount: BorrowedFd<'_>, path: &Path) -> Result<(), String> {
        let path = path.display();
        sys::map_ids(mount, self.namespace.as_fd()).map_err(|error| match error.raw_os_error() {
            Some(libc::EINVAL) => {
                format!("a pod with hostUsers: false cannot use {path}: its file system cannot do id-mapped mounts")
            }
            _ => format!("cannot map the owners of {path}: {error}"),
        })
    }
}

/// Parses a line of `uid_map`.
fn parse_id_map(line: &str) -> Option<IdMap> {
    let mut numbers = line.split_whitespace().map(str::parse::<u32>);
    let mut next = || numbers.next()?.ok();
    Some(IdMap { inside: next()?, outside: next()?, size: next()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_found_in_their_ranges() {
        let namespace = OwnedFd::from(File::open("/proc/self/ns/user").expect("a namespace"));
        let ids = "         0     100000       1000\n      1000       5000          1\n"
            .lines()
            .filter_map(parse_id_map)
            .collect();
        let users = UserNamespace { namespace, ids };
        assert_eq!([0, 999, 1000, 1001].map(|id| users.host_id(id)), [100_000, 100_999, 5000, OVERFLOW_ID]);
    }
}
