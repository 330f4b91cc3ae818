//! A builder with private directories and cgroups, and a client that records what it is told.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use corten_build::{BuildNetwork, Builder, Built, Client, Config, ContextRequest, Error, Event, Outcome, Request};
use corten_image::ImageStore;
use corten_runtime::{Engine, EngineConfig, LogLimits, purge};
use parking_lot::Mutex;

pub(crate) const SECRET: &str = "correct-horse-battery";

const BASE: &str = r#"
FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "--install", "-s", "/bin"]
RUN mkdir -m 1777 /tmp && mkdir -p /etc /usr/lib && ln -s usr/lib /lib && \
    echo app:x:1000:1001::/home/app:/bin/sh > /etc/passwd && echo staff:x:50: > /etc/group
CMD ["sh"]
"#;

pub(crate) struct Fixture {
    pub(crate) builder: Builder,
    pub(crate) store: ImageStore,
    pub(crate) engine: Arc<Engine>,
    pub(crate) network: Arc<Network>,
    pub(crate) client: Arc<Recorder>,
    config: EngineConfig,
    pub(crate) dir: tempfile::TempDir,
}

impl Fixture {
    /// Returns a builder that has the image `base`, or `None` where containers cannot be created.
    pub(crate) async fn new() -> Option<Self> {
        let (true, Some(busybox)) = (rustix::process::geteuid().is_root(), std::env::var_os("CORTEN_BUSYBOX")) else {
            assert!(std::env::var_os("CORTEN_MUST_RUN").is_none(), "needs root and $CORTEN_BUSYBOX");
            eprintln!("skipped: needs root and $CORTEN_BUSYBOX (cargo xtask test sets it)");
            return None;
        };
        let dir = tempfile::Builder::new().prefix("corten-test-build-").tempdir().expect("a directory");
        let config = EngineConfig {
            data_dir: dir.path().join("engine"),
            run_dir: dir.path().join("engine-run"),
            cgroup_root: Path::new("/").join(dir.path().file_name().expect("a name")),
            logs: LogLimits::default(),
            is_inner: false,
            cdi_dirs: Vec::new(),
        };
        let (store, network) = (ImageStore::open(dir.path().join("images")).expect("a store"), Arc::default());
        let engine = Engine::open(config.clone()).await.expect("an engine");
        let client =
            Arc::new(Recorder { dir: dir.path().to_owned(), events: Mutex::default(), requests: Mutex::default() });
        let builder = open(dir.path(), &store, &engine, &network, u64::MAX).await;
        let fixture = Self { builder, store, engine, network, client, config, dir };
        fs::create_dir(fixture.path("")).expect("created");
        fs::copy(busybox, fixture.path("busybox")).expect("copied");
        fixture.build(Request { tags: vec!["base".parse().expect("a name")], ..request(BASE) }).await;
        fs::remove_file(fixture.path("busybox")).expect("removed");
        Some(fixture)
    }

    /// Replaces the builder, as a restart would.
    pub(crate) async fn reopen(&mut self, cache_limit_bytes: u64) {
        // Waits for the old builder's background work.
        self.builder.cache_entries().await.expect("listed");
        self.builder = open(self.dir.path(), &self.store, &self.engine, &self.network, cache_limit_bytes).await;
    }

    /// A path in the main context.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("context").join(name)
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        use std::os::unix::fs::PermissionsExt;
        let path = self.path(name);
        fs::create_dir_all(path.parent().expect("a parent")).and_then(|()| fs::write(&path, content)).expect("written");
        for path in path.ancestors().take_while(|path| *path != self.dir.path()) {
            fs::set_permissions(path, fs::Permissions::from_mode(if path.is_dir() { 0o755 } else { 0o644 }))
                .expect("set");
        }
    }

    pub(crate) async fn try_build(&self, request: Request) -> Result<Built, Error> {
        self.client.events.lock().clear();
        self.client.requests.lock().clear();
        let result = self.builder.build(request, self.client.clone()).await;
        assert!(self.is_clean().await, "the build left a sandbox or temporary files");
        result
    }

    pub(crate) async fn build(&self, request: Request) -> Built {
        self.try_build(request).await.unwrap_or_else(|error| panic!("{error}\n{}", self.client.log()))
    }

    pub(crate) async fn is_clean(&self) -> bool {
        let is_empty = |path| fs::read_dir(self.dir.path().join(path)).expect("read").next().is_none();
        let has_no_pods = self.engine.list().await.expect("listed").is_empty();
        has_no_pods && self.network.0.lock().is_empty() && is_empty("build/tmp") && is_empty("run")
    }

    /// Lists the entries of the layers that a build added to `base`, with the content of small files.
    pub(crate) fn layers(&self, built: &Built) -> String {
        let image = self.store.catalog().details(&built.id).expect("read").expect("in the store");
        let mut listing = String::new();
        for layer in &image.layers[3..] {
            listing.push_str("layer\n");
            let mut archive = tar::Archive::new(self.store.catalog().open_blob(&layer.digest).expect("opened"));
            for entry in archive.entries().expect("a tar") {
                let (mut entry, mut content) = (entry.expect("an entry"), String::new());
                entry.by_ref().take(60).read_to_string(&mut content).expect("text");
                let (header, path) = (entry.header(), entry.path().expect("a path").display().to_string());
                let (mode, uid, gid) =
                    (header.mode().expect("mode"), header.uid().expect("uid"), header.gid().expect("gid"));
                let link = entry.link_name().expect("a link").map(|target| format!("-> {}", target.display()));
                listing.push_str(format!("  {path} {mode:o} {uid}:{gid} {}", link.unwrap_or(content)).trim_end());
                listing.push('\n');
            }
        }
        listing
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let config = self.config.clone();
        let purged = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(purge(&config))
        });
        if let Ok(Err(error)) = purged.join() {
            eprintln!("cannot clean up: {error}");
        }
    }
}

async fn open(
    dir: &Path,
    store: &ImageStore,
    engine: &Arc<Engine>,
    network: &Arc<Network>,
    cache_limit_bytes: u64,
) -> Builder {
    let (store, engine, network) = (store.clone(), engine.clone(), network.clone());
    let config = Config { dir: dir.join("build"), run_dir: dir.join("run"), store, engine, network, cache_limit_bytes };
    Builder::open(config).await.expect("a builder")
}

pub(crate) fn request(dockerfile: &str) -> Request {
    Request { dockerfile: dockerfile.into(), ..Request::default() }
}

pub(crate) fn pairs(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
}

pub(crate) async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}

/// Records the connected sandboxes. Their namespaces have only loopback.
#[derive(Default)]
pub(crate) struct Network(Mutex<BTreeSet<String>>);

#[async_trait]
impl BuildNetwork for Network {
    async fn connect(&self, sandbox: &str, netns: &Path, _network: Option<&str>) -> Result<String, String> {
        assert!(netns.exists());
        self.0.lock().insert(sandbox.to_owned());
        Ok("nameserver 127.0.0.9\n".to_owned())
    }

    async fn disconnect(&self, sandbox: &str) {
        self.0.lock().remove(sandbox);
    }
}

/// Serves contexts from the fixture's directory, and has the secret `token`.
pub(crate) struct Recorder {
    dir: PathBuf,
    pub(crate) events: Mutex<Vec<Event>>,
    pub(crate) requests: Mutex<Vec<ContextRequest>>,
}

impl Recorder {
    /// The output of all steps.
    pub(crate) fn log(&self) -> String {
        let events = self.events.lock();
        events
            .iter()
            .filter_map(
                |event| if let Event::Log { data, .. } = event { Some(String::from_utf8_lossy(data)) } else { None },
            )
            .collect()
    }

    /// The sorted names of the `RUN`, `COPY`, `ADD` and `WORKDIR` steps that ended with an outcome.
    pub(crate) fn steps(&self, outcome: &Outcome) -> Vec<String> {
        let (events, mut names) = (self.events.lock(), Vec::new());
        for event in events.iter() {
            if let Event::Started(step) = event
                && step.instruction.as_ref().is_some_and(|instruction| !instruction.text.starts_with("FROM"))
                && !step.is_metadata
                && events.contains(&Event::Finished { step: step.id.clone(), outcome: outcome.clone() })
            {
                names.push(step.name.clone());
            }
        }
        names.sort();
        names
    }
}

#[async_trait]
impl Client for Recorder {
    async fn context(&self, request: ContextRequest) -> Result<PathBuf, String> {
        let path = self.dir.join(&request.name);
        self.requests.lock().push(request);
        Ok(path)
    }

    async fn secret(&self, id: &str) -> Result<Option<Vec<u8>>, String> {
        Ok((id == "token").then(|| SECRET.into()))
    }

    async fn has_ssh_agent(&self, _id: &str) -> bool {
        false
    }

    async fn forward_ssh_agent(&self, _id: &str, _connection: tokio::net::UnixStream) {}

    async fn pull(&self, _request: corten_build::PullRequest) -> Result<String, String> {
        Err("no registry".to_owned())
    }

    async fn progress(&self, event: Event) {
        self.events.lock().push(event);
    }
}
