//! Replaces system randomness with a seeded stream.
//!
//! The keys of std's hash maps and the branch order of tokio's `select!` come from `getrandom`. This binary defines
//! that function, and the linker prefers it to the C library's.

#![expect(unsafe_code, reason = "the C library's function is replaced")]

use std::sync::atomic::{AtomicU64, Ordering};

use libc::{c_uint, c_void, size_t, ssize_t};

/// Generator state; 0 means real system randomness.
static STATE: AtomicU64 = AtomicU64::new(0);

/// Seeds all further randomness.
pub(crate) fn seed(seed: u64) {
    STATE.store(seed.wrapping_mul(2).wrapping_add(1), Ordering::Relaxed);
    // fastrand would otherwise seed itself from the clock. kube uses it for watch backoff jitter.
    fastrand::seed(seed);
}

/// The next word of the stream: `SplitMix64`.
fn next() -> u64 {
    let mut word = STATE.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

/// getrandom(2).
///
/// # Safety
/// `buffer` points to `length` bytes that may be written.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: size_t, flags: c_uint) -> ssize_t {
    if STATE.load(Ordering::Relaxed) == 0 {
        // SAFETY: the caller guarantees what the system call requires.
        return ssize_t::try_from(unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) }).unwrap_or(-1);
    }
    let mut at = buffer.cast::<u8>();
    let mut left = length;
    while left > 0 {
        let word = next().to_ne_bytes();
        let part = left.min(word.len());
        // SAFETY: `at` is valid for `left` bytes, and `part <= left`.
        unsafe {
            std::ptr::copy_nonoverlapping(word.as_ptr(), at, part);
            at = at.add(part);
        }
        left -= part;
    }
    ssize_t::try_from(length).unwrap_or(-1)
}
