//! Per-test network namespaces. Each belongs to a thread and is destroyed when the thread exits.

use std::path::{Path, PathBuf};
use std::sync::mpsc;

type Job = Box<dyn FnOnce() + Send>;

/// A network namespace and the thread that runs in it.
#[derive(Clone)]
pub(crate) struct Namespace {
    jobs: mpsc::Sender<Job>,
    path: PathBuf,
}

impl Namespace {
    /// Creates a namespace; `None` if the test lacks the privilege.
    #[expect(unsafe_code, reason = "unshare is unsafe because of flags that are not used here")]
    pub(crate) fn new() -> Option<Self> {
        let (jobs, work) = mpsc::channel::<Job>();
        let (ready, is_ready) = mpsc::channel();
        std::thread::spawn(move || {
            // SAFETY: only the network namespace is unshared, which no pointer or descriptor of others depends on.
            let unshared = unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWNET) };
            let (process, thread) = (std::process::id(), rustix::thread::gettid());
            let path = format!("/proc/{process}/task/{}/ns/net", thread.as_raw_nonzero());
            let _ = ready.send(unshared.map(|()| PathBuf::from(path)));
            work.into_iter().for_each(|job| job());
        });
        match is_ready.recv().ok()? {
            Ok(path) => Some(Self { jobs, path }),
            Err(error) => {
                // `cargo xtask test` excludes this test on a machine that cannot create namespaces.
                assert!(std::env::var_os("CORTEN_MUST_RUN").is_none(), "cannot create a namespace: {error}");
                println!("skipped: needs root ({error})");
                None
            }
        }
    }

    /// Returns the namespace's path in `/proc`.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Runs `work` in the namespace, propagating a panic to the caller.
    pub(crate) fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, result) = mpsc::channel();
        let job = move || {
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
            let _ = done.send(result);
        };
        self.jobs.send(Box::new(job)).expect("the namespace's thread lives");
        match result.recv().expect("the namespace's thread lives") {
            Ok(value) => value,
            Err(panic) => std::panic::resume_unwind(panic),
        }
    }
}

/// The directory for the files of the node in the calling thread's network namespace.
pub(crate) fn directory() -> PathBuf {
    let namespace = rustix::fs::stat("/proc/thread-self/ns/net").expect("the namespace").st_ino;
    PathBuf::from(format!("/tmp/corten-network-{}-{namespace}", std::process::id()))
}
