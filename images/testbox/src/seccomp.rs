//! Lists the system calls that the container's seccomp filter refuses, without executing any.
//!
//! A second filter hands every marked call to a tracer. There is none, so the call fails with ENOSYS, unless the
//! container's filter returns an error, which takes precedence.

use crate::error::Result;

/// The third argument of a probe.
const MARK: u32 = 0x5ecc_0a11;
/// uretprobe and uprobe, which the kernel exempts from seccomp.
const UNFILTERED: [u32; 2] = [335, 336];

/// Prints `BITS NUMBER FIRST_ARGUMENT` for each refused call.
pub(crate) fn list_refused(last: u32) -> Result<u8> {
    intercept_marked_calls()?;
    for number in 0..=last {
        for argument in [0, libc::AF_VSOCK, libc::CLONE_NEWUSER] {
            if !UNFILTERED.contains(&number) && errno_64(number, argument) == libc::EPERM {
                println!("64 {number} {argument}");
            }
            if errno_32(number, argument) == libc::EPERM {
                println!("32 {number} {argument}");
            }
        }
    }
    Ok(0)
}

fn intercept_marked_calls() -> Result<()> {
    const THIRD_ARGUMENT: u32 = 32;
    let instruction = |code: u32, k, jf| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    let mut filter = [
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, THIRD_ARGUMENT, 0),
        instruction(libc::BPF_JMP | libc::BPF_JEQ, MARK, 1),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_TRACE, 0),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
    ];
    let program = libc::sock_fprog { len: filter.len().try_into()?, filter: filter.as_mut_ptr() };
    // SAFETY: the kernel copies the program during the call.
    let result = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0, &raw const program)
    };
    if result != 0 {
        return Err(std::io::Error::last_os_error().into());
    }
    // getpid cannot fail unless it is intercepted.
    if [errno_64(39, 0), errno_32(20, 0)] == [libc::ENOSYS; 2] {
        Ok(())
    } else {
        Err("calls are not intercepted".into())
    }
}

fn errno_64(number: u32, argument: i32) -> i32 {
    let result: i32;
    // SAFETY: a marked call is not executed. The mark is cleared so that no later call carries it.
    unsafe {
        std::arch::asm!(
            "syscall", "xor edx, edx",
            inout("eax") number => result, in("rdi") i64::from(argument), inout("edx") MARK => _, out("rcx") _, out("r11") _,
        );
    }
    -result
}

fn errno_32(number: u32, argument: i32) -> i32 {
    let result: i32;
    // SAFETY: as above. The compiler reserves rbx, so it is restored.
    unsafe {
        std::arch::asm!(
            "xchg rsi, rbx", "int 0x80", "xchg rsi, rbx", "xor edx, edx",
            inout("eax") number => result, in("rsi") i64::from(argument), inout("edx") MARK => _,
        );
    }
    -result
}
