//! Test fixture with private directories and cgroups, and common helpers.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corten_runtime::{
    AppArmor, ContainerSpec, Engine, EngineConfig, Event, ImageLayers, LogLimits, PodSpec, Resources, purge,
};
use tokio::sync::mpsc::UnboundedReceiver;

/// ID of the image that has `Fixture::layer` as its only layer.
pub(crate) const IMAGE: &str = "sha256:0";

pub(crate) struct Fixture {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) config: EngineConfig,
    pub(crate) layer: PathBuf,
    pub(crate) images: ImageLayers,
}

impl Fixture {
    /// Returns `None` where containers cannot be created.
    pub(crate) fn new() -> Option<Self> {
        let testbox =
            std::env::var_os("CORTEN_TESTBOX").map(|dir| Path::new(&dir).join("testbox")).filter(|path| path.exists());
        let (true, Some(testbox)) = (rustix::process::geteuid().is_root(), testbox) else {
            // `cargo xtask test` does not run this test on a host that cannot create containers.
            assert!(std::env::var_os("CORTEN_MUST_RUN").is_none(), "cannot create containers here");
            eprintln!("skipped: needs root and $CORTEN_TESTBOX (cargo xtask test sets it)");
            return None;
        };
        let dir = tempfile::Builder::new().prefix("corten-test-runtime-").tempdir().expect("a directory");
        let layer = dir.path().join("layer");
        std::fs::create_dir_all(layer.join("etc")).expect("created");
        std::fs::copy(testbox, layer.join("testbox")).expect("copied");
        std::fs::write(layer.join("etc/passwd"), "root:x:0:0:root:/:/testbox\napp:x:1000:1000:app:/:/testbox\n")
            .expect("written");
        let root = Path::new("/").join(dir.path().file_name().expect("a name"));
        let config = EngineConfig {
            data_dir: dir.path().join("data"),
            run_dir: dir.path().join("run"),
            cgroup_root: root,
            logs: LogLimits::default(),
            is_inner: false,
            cdi_dirs: vec![dir.path().join("cdi")],
        };
        let images = ImageLayers::from([(IMAGE.to_owned(), vec![layer.clone()])]);
        Some(Self { dir, config, layer, images })
    }

    pub(crate) async fn engine(&self) -> Arc<Engine> {
        Engine::open(self.config.clone()).await.expect("an engine")
    }

    pub(crate) fn pod(uid: &str) -> PodSpec {
        PodSpec {
            uid: uid.to_owned(),
            namespace: "a".to_owned(),
            name: "p".to_owned(),
            hostname: "host-of-p".to_owned(),
            qos: "Burstable".to_owned(),
            ..PodSpec::default()
        }
    }

    pub(crate) fn container(&self, id: &str, args: &[&str]) -> ContainerSpec {
        ContainerSpec {
            id: id.to_owned(),
            pod_uid: "u".to_owned(),
            name: "c".to_owned(),
            image: IMAGE.to_owned(),
            args: args.iter().map(|&arg| arg.to_owned()).collect(),
            env: vec!["PATH=/".to_owned(), "COLOR=rust".to_owned()],
            no_new_privileges: true,
            app_armor: AppArmor::Unconfined,
            resources: Resources { memory_limit: Some(64 << 20), ..Resources::default() },
            log_path: self.log(id),
            ..ContainerSpec::default()
        }
    }

    pub(crate) fn log(&self, id: &str) -> PathBuf {
        self.dir.path().join(format!("{id}.log"))
    }

    /// Returns a container's log without the line prefixes.
    pub(crate) fn output(&self, id: &str) -> String {
        let text = std::fs::read_to_string(self.log(id)).unwrap_or_default();
        text.lines().filter_map(|line| line.splitn(4, ' ').nth(3)).collect::<Vec<_>>().join("\n")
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

pub(crate) async fn wait_for_exit(events: &mut UnboundedReceiver<Event>, container_id: &str) -> corten_runtime::Exit {
    let wait = async {
        loop {
            if let Some(Event::Exited { id, exit, .. }) = events.recv().await
                && id == container_id
            {
                return exit;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(10), wait).await.expect("it ends in time")
}

pub(crate) async fn read(fd: std::os::fd::OwnedFd) -> String {
    tokio::task::spawn_blocking(move || {
        let mut text = String::new();
        let _ = std::io::Read::read_to_string(&mut std::fs::File::from(fd), &mut text);
        text
    })
    .await
    .expect("read")
}

/// Runs a container to completion. Returns its exit code and output.
pub(crate) async fn run(
    fixture: &Fixture,
    engine: &Engine,
    events: &mut UnboundedReceiver<Event>,
    spec: ContainerSpec,
) -> (i32, String) {
    let id = spec.id.clone();
    engine.start_container(spec, &fixture.images).await.unwrap_or_else(|error| panic!("{id} failed to start: {error}"));
    let exit = wait_for_exit(events, &id).await;
    (exit.code, fixture.output(&id))
}
