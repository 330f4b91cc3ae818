//! Resets the process attributes that survive fork and exec, so that pods do not depend on how corten was started.
//!
//! The environment and working directory are set by the engine; the OOM score, user and capabilities for each
//! container. Every step is best effort, because raising a priority or a hard limit needs a capability that the host
//! may withhold.

use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::CpuSet;

use crate::sys;

const UNLIMITED: u64 = u64::MAX;
/// Finite, because some programs spend time or memory on every descriptor that they could have.
const MAX_OPEN_FILES: u64 = 1 << 20;
const TIMER_SLACK_NANOS: libc::c_ulong = 50_000;

/// Must run before this process opens any descriptor.
pub(crate) fn reset() {
    sys::close_inherited(0);
    sys::reset_signals();
    sys::join_new_keyring();
    rustix::process::umask(Mode::from_raw_mode(0o022));
    reset_limits();
    reset_scheduling();
    // SAFETY: these calls take no pointers and install no handler.
    unsafe {
        // The shim writes to pipes whose readers may be gone. Containers get the default action back.
        libc::signal(libc::SIGPIPE, libc::SIG_IGN);
        libc::personality(0);
        libc::prctl(libc::PR_SET_THP_DISABLE, 0_usize, 0_usize, 0_usize, 0_usize);
        libc::syscall(libc::SYS_set_mempolicy, libc::MPOL_DEFAULT, 0_usize, 0_usize);
    }
}

/// The kernel's defaults, with more open files and no limit on processes: the pids cgroup bounds those.
fn reset_limits() {
    let sysctl = |name: &str| std::fs::read_to_string(format!("/proc/sys/{name}")).ok()?.trim().parse::<u64>().ok();
    let files = sysctl("fs/nr_open").unwrap_or(UNLIMITED).min(MAX_OPEN_FILES);
    let signals = sysctl("kernel/threads-max").map_or(UNLIMITED, |threads| threads / 2);
    for (resource, soft, hard) in [
        (Resource::As, UNLIMITED, UNLIMITED),
        (Resource::Core, 0, UNLIMITED),
        (Resource::Cpu, UNLIMITED, UNLIMITED),
        (Resource::Data, UNLIMITED, UNLIMITED),
        (Resource::Fsize, UNLIMITED, UNLIMITED),
        (Resource::Locks, UNLIMITED, UNLIMITED),
        (Resource::Memlock, 8 << 20, 8 << 20),
        (Resource::Msgqueue, 819_200, 819_200),
        (Resource::Nice, 0, 0),
        (Resource::Nofile, files, files),
        (Resource::Nproc, UNLIMITED, UNLIMITED),
        (Resource::Rss, UNLIMITED, UNLIMITED),
        (Resource::Rtprio, 0, 0),
        (Resource::Rttime, UNLIMITED, UNLIMITED),
        (Resource::Sigpending, signals, signals),
        (Resource::Stack, 8 << 20, UNLIMITED),
    ] {
        let (soft, hard) = effective(resource, (soft, hard), getrlimit(resource));
        let set = |hard: u64| setrlimit(resource, Rlimit { current: Some(soft.min(hard)), maximum: Some(hard) });
        let _ = set(hard).or_else(|_| set(getrlimit(resource).maximum.unwrap_or(hard)));
    }
}

/// The soft and hard limit to set. A pod cannot ask for limits, so administrators raise some on the runtime's service,
/// such as `LimitMEMLOCK` for databases. Those are kept.
fn effective(resource: Resource, (soft, hard): (u64, u64), inherited: Rlimit) -> (u64, u64) {
    match resource {
        Resource::Core | Resource::Memlock | Resource::Msgqueue | Resource::Nice | Resource::Rtprio => {
            (soft.max(inherited.current.unwrap_or(UNLIMITED)), hard.max(inherited.maximum.unwrap_or(UNLIMITED)))
        }
        _ => (soft, hard),
    }
}

fn reset_scheduling() {
    const IOPRIO_WHO_PROCESS: libc::c_int = 1;
    let priority: libc::c_int = 0;
    // SAFETY: the kernel's `sched_param` is one integer, which outlives the call. The other calls take no pointers.
    unsafe {
        libc::syscall(libc::SYS_sched_setscheduler, 0, libc::SCHED_OTHER, &raw const priority);
        libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, 0);
        libc::prctl(libc::PR_SET_TIMERSLACK, TIMER_SLACK_NANOS);
    }
    let _ = rustix::process::setpriority_process(None, 0);
    // The kernel intersects the mask with each process's cpuset.
    let mut cpus = CpuSet::new();
    (0..CpuSet::MAX_CPU).for_each(|cpu| cpus.set(cpu));
    let _ = rustix::thread::sched_setaffinity(None, &cpus);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_raised_memlock_limit_reaches_pods_and_a_lowered_one_does_not() {
        let limit = |value| Rlimit { current: value, maximum: value };
        assert_eq!(effective(Resource::Memlock, (8, 8), limit(None)), (UNLIMITED, UNLIMITED));
        assert_eq!(effective(Resource::Memlock, (8, 8), limit(Some(1))), (8, 8));
        assert_eq!(effective(Resource::Nofile, (8, 8), limit(None)), (8, 8));
    }
}
