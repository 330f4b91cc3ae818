//! The start of a supervised process.

use std::ffi::CString;

use corten_base::Program;

/// Separates this process from the one that started it, and names it. Must be called before anything opens a file.
pub fn detach(program: Program) {
    #[expect(unsafe_code, reason = "close_range has no safe wrapper")]
    // SAFETY: nothing owns a descriptor yet, apart from the standard three.
    unsafe {
        libc::syscall(libc::SYS_close_range, 3, u32::MAX, 0);
    }
    // Neither is essential: they keep the terminal's signals away, and name the process in `ps`.
    let _ = rustix::process::setsid();
    let _ = rustix::thread::set_name(&CString::new(program.name).unwrap_or_default());
}
