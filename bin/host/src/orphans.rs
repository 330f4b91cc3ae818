//! The pods and Docker containers that run although the cluster process is gone.

use std::path::Path;
use std::{fmt, fs};

use anyhow::Context;
use corten_config::Settings;
use corten_config::paths::Paths;
use corten_roles::options::Engines;
use serde::Serialize;

/// Their numbers. As text, a clause such as "2 pods still run".
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Orphans {
    #[serde(rename = "orphanedPods", skip_serializing_if = "is_zero")]
    pub(crate) pods: usize,
    #[serde(rename = "orphanedContainers", skip_serializing_if = "is_zero")]
    pub(crate) containers: usize,
}

impl Orphans {
    pub(crate) fn count(settings: &Settings) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let pods = match &settings.paths.external_runtime {
                Some(external) => {
                    corten_cri::running_pods(&external.socket, &settings.paths.owner()).await.with_context(|| {
                        format!("cannot list the cluster's running pods at {}", external.socket.display())
                    })?
                }
                None => {
                    corten_runtime::running_pods(&settings.paths.engine()).await
                        + corten_runtime::running_pods(&settings.paths.cri_engine()).await
                }
            };
            // Each running Docker container is a pod of its engine.
            Ok(Self { pods, containers: corten_runtime::running_pods(&settings.paths.docker_engine()).await })
        })
    }

    pub(crate) fn is_empty(self) -> bool {
        self.pods + self.containers == 0
    }
}

impl fmt::Display for Orphans {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [(self.pods, "pod"), (self.containers, "Docker container")];
        let phrase = |(count, noun)| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
        let subjects: Vec<String> = counts.into_iter().filter(|(count, _)| *count > 0).map(phrase).collect();
        write!(f, "{} still {}", subjects.join(" and "), if self.pods + self.containers == 1 { "runs" } else { "run" })
    }
}

/// Returns the previous settings, if any. Fails if the run directory, root cgroup or runtime changed while pods may
/// still use the old one.
pub(crate) fn check_pod_locations(settings: &Settings) -> anyhow::Result<Option<Settings>> {
    let Some(before) = Settings::load(&settings.paths.data_dir)? else { return Ok(None) };
    if pod_locations(&before.paths) != pod_locations(&settings.paths) {
        check_relocation(
            &before.paths,
            &settings.paths,
            Orphans::count(&before).context("stop the cluster first with `corten down`")?,
        )?;
    }
    Ok(Some(before))
}

/// Returns the run directory, the root cgroup and the external runtime's socket.
fn pod_locations(paths: &Paths) -> (&Path, &Path, Option<&Path>) {
    (&paths.run_dir, &paths.cgroup_root, paths.external_runtime.as_ref().map(|external| &*external.socket))
}

/// Fails if the new locations would orphan pods that were started with `before`.
fn check_relocation(before: &Paths, now: &Paths, orphans: Orphans) -> anyhow::Result<()> {
    let (old, new) = (pod_locations(before), pod_locations(now));
    // A pod whose supervisor does not respond still has its directory.
    let has_any = |engine: corten_runtime::EngineConfig| {
        fs::read_dir(engine.run_dir.join("pods")).is_ok_and(|mut entries| entries.next().is_some())
    };
    let has_pods =
        !orphans.is_empty() || [before.engine(), before.cri_engine(), before.docker_engine()].into_iter().any(has_any);
    if has_pods && (old.0, old.1) != (new.0, new.1) {
        anyhow::bail!(
            "pods of the cluster in {} still run below --run-dir {} and --cgroup-root {}: \
                 pass these values, or stop the pods first with `corten down`",
            now.data_dir.display(),
            before.run_dir.display(),
            before.cgroup_root.display()
        );
    }
    if !orphans.is_empty() && old.2 != new.2 {
        let runtime = old.2.map_or("corten's own".to_owned(), |socket| socket.display().to_string());
        anyhow::bail!(
            "{orphans} in the cluster's previous container runtime ({runtime}): stop them first with `corten down`"
        );
    }
    Ok(())
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
fn is_zero(count: &usize) -> bool {
    *count == 0
}

#[cfg(test)]
mod tests {
    use corten_config::paths::ExternalRuntime;

    use super::*;

    #[test]
    fn changing_directories_does_not_orphan_pods() {
        let dir = tempfile::tempdir().expect("a directory");
        let (run, elsewhere) = (dir.path().join("run"), dir.path().join("elsewhere"));
        let settings = |run: &Path| Settings::with_dirs(dir.path(), run);
        settings(&run).save().expect("saved");
        check_pod_locations(&settings(&elsewhere)).expect("nothing runs");
        fs::create_dir_all(settings(&run).paths.engine().run_dir.join("pods/uid")).expect("created");
        let why = check_pod_locations(&settings(&elsewhere)).expect_err("a pod may run").to_string();
        assert!(why.contains(&run.display().to_string()), "{why}");
        check_pod_locations(&settings(&run)).expect("the same directories");
        fs::remove_dir_all(settings(&run).paths.engine().run_dir.join("pods")).expect("removed");
        fs::create_dir_all(settings(&run).paths.cri_engine().run_dir.join("pods/id")).expect("created");
        check_pod_locations(&settings(&elsewhere)).expect_err("a pod created through the CRI socket may run");
    }

    #[test]
    fn changing_the_runtime_does_not_orphan_pods() {
        let settings = |run: &str, socket: Option<&str>, image_socket: &str| {
            let mut settings = Paths::new(Path::new("/no/data"), Path::new(run));
            let image_socket = image_socket.into();
            settings.external_runtime = socket.map(|socket| ExternalRuntime { socket: socket.into(), image_socket });
            settings
        };
        let before = settings("/no/run", Some("/a.sock"), "/a.sock");
        for (now, allowed) in [
            (settings("/no/run", Some("/a.sock"), "/images.sock"), true),
            (settings("/no/run", Some("/b.sock"), "/b.sock"), false),
            (settings("/no/run", None, ""), false),
            (settings("/elsewhere", Some("/a.sock"), "/a.sock"), false),
        ] {
            assert_eq!(check_relocation(&before, &now, Orphans { pods: 1, containers: 0 }).is_ok(), allowed, "{now:?}");
            check_relocation(&before, &now, Orphans::default()).expect("nothing runs");
        }
    }

    #[test]
    fn docker_containers_are_not_called_pods() {
        let text = |pods, containers| Orphans { pods, containers }.to_string();
        assert_eq!(text(1, 0), "1 pod still runs");
        assert_eq!(text(0, 2), "2 Docker containers still run");
        assert_eq!(text(2, 1), "2 pods and 1 Docker container still run");
    }
}
