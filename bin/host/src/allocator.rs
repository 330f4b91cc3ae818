//! The memory allocator: jemalloc, which is faster than glibc's and returns freed memory to the kernel.

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The options that jemalloc reads before `main`: few arenas and no huge pages keep a small heap small. A symbol
/// reaches every build, unlike a variable of the build's environment.
#[expect(unsafe_code, reason = "it replaces jemalloc's weak symbol, which is a pointer to a C string too")]
#[unsafe(export_name = "malloc_conf")]
#[used]
static OPTIONS: &u8 = &b"narenas:2,thp:never,max_background_threads:1,dirty_decay_ms:2000,tcache_max:8192\0"[0];

/// For long-running processes. Starts the thread that returns freed memory even while the process is idle.
pub(crate) fn keep_small() {
    // The option `thp` covers neither jemalloc's metadata nor stacks. Child processes inherit this, and the shim resets it.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    if let Err(error) = tikv_jemalloc_ctl::background_thread::write(true) {
        eprintln!("warning: cannot start the allocator's thread, so freed memory is returned late: {error}");
    }
}
