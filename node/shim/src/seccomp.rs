//! Seccomp filters, compiled from the default profile or from a user's.
//!
//! Consecutive system calls with the same action are tested as one range, because the kernel walks the whole filter at
//! every start.

mod abi;
mod default;
mod profile;

use std::io;

use corten_shim::Container;

use crate::sys::check;

// Offsets in `struct seccomp_data`: the call number, the architecture and the low half of the first argument.
const NUMBER: u32 = 0;
const ARCH: u32 = 4;
const FIRST_ARGUMENT: u32 = 16;

// Classic BPF opcodes.
const LOAD: u16 = 0x20;
const LOAD_CONSTANT: u16 = 0x00;
const JEQ: u16 = 0x15;
const JGE: u16 = 0x35;
const AND: u16 = 0x54;
const RETURN: u16 = 0x06;

/// Call numbers from this value up belong to the x32 ABI.
const X32_SYSCALL_BIT: u32 = 0x4000_0000;

const ALLOW: u32 = 0x7fff_0000;
const REFUSE: u32 = 0x0005_0000 | 1; // EPERM
const UNKNOWN: u32 = 0x0005_0000 | 38; // ENOSYS

/// A compiled seccomp BPF program.
pub(crate) struct Filter {
    instructions: Vec<libc::sock_filter>,
    flags: libc::c_ulong,
}

impl Filter {
    /// Returns the container's filter, if it has one.
    pub(crate) fn for_container(container: &Container) -> Result<Option<Self>, String> {
        if !container.seccomp || (container.privileged && !container.options.always_seccomp) {
            return Ok(None);
        }
        let Some(custom) = &container.seccomp_profile else {
            return Self::default_profile(&container.capabilities).map(Some);
        };
        let failed = |why| format!("cannot load seccomp profile {:?}: {why}", custom.path);
        profile::compile(&custom.text).map(Some).map_err(failed)
    }

    /// Returns the default filter for a process with these capabilities.
    pub(crate) fn default_profile(capabilities: &[u32]) -> Result<Self, String> {
        Ok(Self { instructions: default::policy(capabilities).compile()?, flags: 0 })
    }

    /// Installs the filter for this process and its descendants.
    pub(crate) fn apply(&self) -> io::Result<()> {
        let program = libc::sock_fprog {
            len: u16::try_from(self.instructions.len()).map_err(io::Error::other)?,
            filter: self.instructions.as_ptr().cast_mut(),
        };
        let (mode, flags) = (libc::SECCOMP_SET_MODE_FILTER, self.flags);
        // SAFETY: the kernel copies the program during the call, and the length matches the pointer.
        let result = unsafe { libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program) };
        check(i32::try_from(result).unwrap_or(-1)).map(drop)
    }
}

fn instruction(code: u16, k: u32, jt: u8, jf: u8) -> libc::sock_filter {
    libc::sock_filter { code, jt, jf, k }
}

/// Returns instructions that map call numbers, given in ascending order, to actions. Numbers in the gaps get
/// `otherwise`; numbers above the last one fall through.
fn by_number(actions: impl IntoIterator<Item = (u32, u32)>, otherwise: u32) -> Vec<libc::sock_filter> {
    let mut ranges: Vec<(u32, u32, u32)> = Vec::new();
    for (number, action) in actions {
        match ranges.last_mut() {
            Some((_, last, range_action)) if number <= *last + 1 && *range_action == action => *last = number,
            _ => ranges.push((number, number, action)),
        }
    }
    let instructions = ranges.into_iter().flat_map(|(first, last, action)| {
        [
            instruction(JGE, last + 1, 3, 0),
            instruction(JGE, first, 0, 1),
            instruction(RETURN, action, 0, 0),
            instruction(RETURN, otherwise, 0, 0),
        ]
    });
    instructions.collect()
}

#[cfg(test)]
mod tests {
    use super::abi::{COMPAT, NATIVE};
    use super::default::{AF_VSOCK, PERSONALITIES};
    use super::*;
    use crate::security::SYS_ADMIN;

    fn default_action(capabilities: &[u32], arch: u32, number: libc::c_long, argument: u32) -> u32 {
        run(
            &Filter::default_profile(capabilities).expect("a filter").instructions,
            arch,
            u32::try_from(number).expect("a number"),
            &[u64::from(argument)],
        )
    }

    /// Interprets the filter as the kernel would, and returns the action for a call.
    pub(super) fn run(filter: &[libc::sock_filter], arch: u32, number: u32, arguments: &[u64]) -> u32 {
        let (mut at, mut value) = (0, 0);
        loop {
            let current = &filter[at];
            at += 1;
            match current.code {
                LOAD => {
                    value = match current.k {
                        NUMBER => number,
                        ARCH => arch,
                        half => {
                            let (index, shift) = ((half - FIRST_ARGUMENT) / 8, (half - FIRST_ARGUMENT) % 8 * 8);
                            (arguments[index as usize] >> shift & 0xffff_ffff) as u32
                        }
                    }
                }
                LOAD_CONSTANT => value = current.k,
                AND => value &= current.k,
                RETURN => return current.k,
                // Unconditional.
                0x05 => at += current.k as usize,
                code => {
                    let holds = match code {
                        JEQ => value == current.k,
                        JGE => value >= current.k,
                        0x25 => value > current.k,
                        other => panic!("unknown opcode {other:#x}"),
                    };
                    at += usize::from(if holds { current.jt } else { current.jf });
                }
            }
        }
    }

    fn check(capabilities: &[u32], number: libc::c_long, argument: u32, expected: u32) {
        assert_eq!(
            default_action(capabilities, NATIVE.arch, number, argument),
            expected,
            "call {number}, {argument:#x}"
        );
    }

    #[test]
    fn common_system_calls_are_allowed() {
        for number in &[libc::SYS_read, libc::SYS_execve, libc::SYS_newfstatat, libc::SYS_futex_waitv, libc::SYS_mseal]
        {
            check(&[], *number, 0, ALLOW);
        }
        check(&[], libc::SYS_clone, 0x003d_0f00, ALLOW);
        check(&[], libc::SYS_socket, 2, ALLOW);
        for personality in PERSONALITIES {
            check(&[], libc::SYS_personality, personality, ALLOW);
        }
        check(&[18], libc::SYS_chroot, 0, ALLOW);
    }

    #[test]
    fn calls_that_affect_the_host_are_denied() {
        for number in [
            libc::SYS_mount,
            libc::SYS_setns,
            libc::SYS_unshare,
            libc::SYS_bpf,
            libc::SYS_keyctl,
            libc::SYS_add_key,
            libc::SYS_userfaultfd,
            libc::SYS_io_uring_setup,
            libc::SYS_kexec_load,
            libc::SYS_reboot,
            libc::SYS_open_by_handle_at,
            libc::SYS_pivot_root,
            libc::SYS_swapon,
            libc::SYS_chroot,
        ] {
            check(&[], number, 0, REFUSE);
        }
        check(&[], libc::SYS_clone, 0x1000_0000 | 17, REFUSE);
        check(&[], libc::SYS_personality, 0x4_0000, REFUSE);
        check(&[], libc::SYS_socket, AF_VSOCK, REFUSE);
    }

    #[test]
    fn capabilities_allow_their_system_calls() {
        check(&[SYS_ADMIN], libc::SYS_mount, 0, ALLOW);
        check(&[SYS_ADMIN], libc::SYS_clone3, 0, ALLOW);
        check(&[SYS_ADMIN], libc::SYS_clone, 0x1000_0000, ALLOW);
        check(&[25], libc::SYS_clock_settime, 0, ALLOW);
        check(&[25], libc::SYS_mount, 0, REFUSE);
    }

    #[test]
    fn unknown_calls_return_enosys() {
        check(&[], libc::SYS_clone3, 0, UNKNOWN);
        check(&[], 467, 0, UNKNOWN);
        check(&[], 0x4000_0000 + libc::SYS_mount, 0, UNKNOWN);
    }

    #[test]
    fn the_same_rules_apply_to_32_bit_calls() {
        for (name, argument, action) in [
            ("mmap2", 0, ALLOW),
            ("mount", 0, REFUSE),
            ("clone", 17, ALLOW),
            ("clone", 0x1000_0000, REFUSE),
            ("clone3", 0, UNKNOWN),
        ] {
            let number = (COMPAT.number)(name).expect("a call");
            assert_eq!(default_action(&[], COMPAT.arch, number.into(), argument), action, "{name}");
        }
    }
}
