//! User resolution and capabilities of container processes.

use std::io::{self, Read};

use corten_shim::{CapabilitySets, User};
use rustix::io::Errno;

use crate::sys::check;

const LAST_CAPABILITY: u32 = 63;
/// `CAP_SYS_ADMIN`.
pub(crate) const SYS_ADMIN: u32 = 21;
/// Version 3 of capset(2): two 32-bit words per set.
const CAPABILITY_VERSION: u32 = 0x2008_0522;

/// Drops all other capabilities from the bounding set, so that no later exec can gain them.
pub(crate) fn set_bounding_set(keep: &[u32]) -> io::Result<()> {
    for capability in (0..=LAST_CAPABILITY).filter(|capability| !keep.contains(capability)) {
        // SAFETY: the call takes no pointers. It fails with EINVAL past the last capability that the kernel knows.
        if unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability, 0, 0, 0) } < 0 {
            let error = io::Error::last_os_error();
            return if error.raw_os_error() == Some(libc::EINVAL) { Ok(()) } else { Err(error) };
        }
    }
    Ok(())
}

/// Header of capget(2) and capset(2).
#[repr(C)]
struct Header {
    version: u32,
    pid: i32,
}

/// One 32-bit half of a process's capability sets.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Data {
    effective: u32,
    permitted: u32,
    inheritable: u32,
}

fn set_capabilities(data: &[Data; 2]) -> io::Result<()> {
    let header = Header { version: CAPABILITY_VERSION, pid: 0 };
    // SAFETY: header and data have the layout of capset(2) for this version.
    let result = unsafe { libc::syscall(libc::SYS_capset, &raw const header, data.as_ptr()) };
    check(i32::try_from(result).unwrap_or(-1)).map(drop)
}

/// Returns the capabilities of this process.
fn capabilities() -> io::Result<[Data; 2]> {
    let mut header = Header { version: CAPABILITY_VERSION, pid: 0 };
    let mut data = [Data::default(); 2];
    // SAFETY: header and data have the layout of capget(2) for this version, which writes to both.
    let result = unsafe { libc::syscall(libc::SYS_capget, &raw mut header, data.as_mut_ptr()) };
    check(i32::try_from(result).unwrap_or(-1)).map(|_| data)
}

/// Makes all permitted capabilities effective.
fn raise_capabilities() -> io::Result<()> {
    let mut data = capabilities()?;
    for half in &mut data {
        half.effective = half.permitted;
    }
    set_capabilities(&data)
}

/// Runs `work` with root's capabilities, but with `owner` as the file system UID and GID.
pub(crate) fn with_fs_ids<T>(owner: u32, work: impl FnOnce() -> T) -> rustix::io::Result<T> {
    let switch = |id| {
        // SAFETY: the calls take no pointers. Neither can fail for root.
        unsafe {
            libc::setfsgid(id);
            libc::setfsuid(id);
        }
    };
    switch(owner);
    // Changing the file system UID cleared the file-related capabilities.
    let raised = raise_capabilities().map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::PERM));
    let done = raised.map(|()| work());
    switch(0);
    done
}

/// Sets this thread's capabilities to `sets`, intersected with its current permitted set.
pub(crate) fn apply_capability_sets(sets: &CapabilitySets) -> io::Result<()> {
    // Ambient capabilities inherited from the service manager would survive the steps below. SAFETY: the call takes no
    // pointers.
    check(unsafe { libc::prctl(libc::PR_CAP_AMBIENT, libc::PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0) })?;
    let [low, high] = capabilities()?.map(|half| u64::from(half.permitted));
    let available = low | (high << 32);
    let bits = |set: &[u32]| available & set.iter().fold(0, |bits, capability| bits | (1_u64 << capability));
    let (effective, permitted, inheritable) = (bits(&sets.effective), bits(&sets.permitted), bits(&sets.inheritable));
    let half = |shift: u32| Data {
        effective: (effective >> shift) as u32,
        permitted: (permitted >> shift) as u32,
        inheritable: (inheritable >> shift) as u32,
    };
    set_capabilities(&[half(0), half(32)])?;
    let ambient = bits(&sets.ambient) & permitted & inheritable;
    for capability in (0..=LAST_CAPABILITY).filter(|capability| ambient & (1_u64 << capability) != 0) {
        // SAFETY: the call takes no pointers.
        check(unsafe { libc::prctl(libc::PR_CAP_AMBIENT, libc::PR_CAP_AMBIENT_RAISE, capability, 0, 0) })?;
    }
    Ok(())
}

/// A resolved user: numeric IDs and home directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResolvedUser {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) groups: Vec<u32>,
    pub(crate) home: String,
}

/// Resolves the user from /etc/passwd and /etc/group. The process must already be in the container's root.
pub(crate) fn resolve(user: &User) -> Result<ResolvedUser, String> {
    resolve_in(user, &read_bounded("/etc/passwd"), &read_bounded("/etc/group"))
}

/// Reads up to 1 MiB of a regular file in the image. Anything else, such as a FIFO, reads as empty, because the shim
/// blocks on this.
fn read_bounded(path: &str) -> String {
    use std::os::unix::fs::OpenOptionsExt;
    const MAX_BYTES: u64 = 1 << 20;
    let mut text = Vec::new();
    let file = std::fs::OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY).open(path);
    if let Ok(file) = file
        && file.metadata().is_ok_and(|meta| meta.is_file())
    {
        let _ = file.take(MAX_BYTES).read_to_end(&mut text);
    }
    String::from_utf8_lossy(&text).into_owned()
}

fn resolve_in(user: &User, passwd: &str, group: &str) -> Result<ResolvedUser, String> {
    let lines = |text: &str| -> Vec<Vec<String>> {
        text.lines().map(|line| line.split(':').map(str::to_owned).collect()).collect()
    };
    let (passwd, group) = (lines(passwd), lines(group));
    // The image's user applies only if the pod sets no UID.
    let image_user = if user.uid.is_some() { "" } else { user.name.as_str() };
    let (user_part, group_part) = image_user.split_once(':').unwrap_or((image_user, ""));
    let entry = |name: &str, uid: Option<u32>| {
        passwd.iter().find(|line| match uid {
            Some(uid) => line.get(2).is_some_and(|field| field == &uid.to_string()),
            None => line.first().is_some_and(|field| field == name),
        })
    };
    let number = |line: Option<&Vec<String>>, at: usize| line.and_then(|line| line.get(at)?.parse::<u32>().ok());
    let uid = match (user.uid, user_part) {
        (Some(uid), _) => uid,
        (None, "") => 0,
        (None, name) => match name.parse() {
            Ok(uid) => uid,
            Err(_) => number(entry(name, None), 2)
                .ok_or_else(|| format!("unable to find user {name}: no matching entries in passwd file"))?,
        },
    };
    let line = entry("", Some(uid));
    let gid = match (user.gid, group_part) {
        (Some(gid), _) => gid,
        (None, "") => number(line, 3).unwrap_or(0),
        (None, name) => match name.parse() {
            Ok(gid) => gid,
            Err(_) => {
                let found = group.iter().find(|line| line.first().is_some_and(|field| field == name));
                number(found, 2)
                    .ok_or_else(|| format!("unable to find group {name}: no matching entries in group file"))?
            }
        },
    };
    let name = line.and_then(|line| line.first().cloned()).unwrap_or_default();
    let member =
        |line: &&Vec<String>| line.get(3).is_some_and(|members| members.split(',').any(|member| member == name));
    let mut groups = user.groups.clone();
    groups.push(gid);
    if !name.is_empty() && !user.strict {
        groups.extend(group.iter().filter(member).filter_map(|line| number(Some(line), 2)));
    }
    groups.sort_unstable();
    groups.dedup();
    let home =
        line.and_then(|line| line.get(5).cloned()).filter(|home| !home.is_empty()).unwrap_or_else(|| "/".to_owned());
    Ok(ResolvedUser { uid, gid, groups, home })
}

/// Keeps this process's capabilities across a UID change. The next exec still drops them.
pub(crate) fn keep_capabilities() -> io::Result<()> {
    // SAFETY: the call takes no pointers.
    check(unsafe { libc::prctl(libc::PR_SET_KEEPCAPS, 1, 0, 0, 0) }).map(drop)
}

/// Switches to the user's UID, GID and supplementary groups.
pub(crate) fn switch_user(ids: &ResolvedUser) -> io::Result<()> {
    // SAFETY: the length matches the list.
    unsafe {
        check(libc::setgroups(ids.groups.len(), ids.groups.as_ptr()))?;
        check(libc::setresgid(ids.gid, ids.gid, ids.gid))?;
        check(libc::setresuid(ids.uid, ids.uid, ids.uid)).map(drop)
    }
}

/// Sets `no_new_privs`, so that later execs gain no privileges from set-user-ID files.
pub(crate) fn no_new_privileges() -> io::Result<()> {
    // SAFETY: the call takes no pointers.
    check(unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) }).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\napp:x:1000:100:app:/home/app:/bin/sh\n";
    const GROUP: &str = "root:x:0:\nusers:x:100:\nextra:x:2000:app,other\n";

    #[test]
    fn users_are_found_by_name_and_number() {
        let check = |name: &str, uid, gid| {
            let user = User { name: name.to_owned(), uid, gid, groups: vec![7], strict: false };
            resolve_in(&user, PASSWD, GROUP).map(|ids| (ids.uid, ids.gid, ids.groups, ids.home))
        };
        assert_eq!(check("", None, None), Ok((0, 0, vec![0, 7], "/root".to_owned())));
        assert_eq!(check("app", None, None), Ok((1000, 100, vec![7, 100, 2000], "/home/app".to_owned())));
        assert_eq!(check("app:extra", None, None), Ok((1000, 2000, vec![7, 2000], "/home/app".to_owned())));
        assert_eq!(check("app", Some(5), Some(6)), Ok((5, 6, vec![6, 7], "/".to_owned())));
        assert_eq!(check("app:extra", Some(5), None), Ok((5, 0, vec![0, 7], "/".to_owned())));
        assert_eq!(check("1234", None, None), Ok((1234, 0, vec![0, 7], "/".to_owned())));
        assert!(check("nobody", None, None).is_err());
    }

    #[test]
    fn strict_policy_ignores_groups_from_the_image() {
        let user = User { name: "app".to_owned(), groups: vec![7], strict: true, ..User::default() };
        assert_eq!(resolve_in(&user, PASSWD, GROUP).map(|ids| ids.groups), Ok(vec![7, 100]));
    }
}
