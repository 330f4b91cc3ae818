//! The memory allocator: jemalloc, which is faster than glibc's and returns freed memory to the kernel.
//!
//! Its options are compiled in from `.cargo/config.toml`.

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Starts the thread that returns freed memory even while the process is idle. For long-running processes.
pub(crate) fn release_in_background() {
    if let Err(error) = tikv_jemalloc_ctl::background_thread::write(true) {
        eprintln!("warning: cannot start the allocator's thread, so freed memory is returned late: {error}");
    }
}
