//! The engine: lifecycle of pods and containers.

mod extensions;
mod monitor;
mod self_test;
mod sessions;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use corten_base::{KeyedMutex, blocking};
use corten_shim::{
    Container, ContainerOptions, Executable, LogLimits, PodConfig, PodOptions, Reply, Request, ResolvedImage,
    SeccompProfile,
};
use corten_spec::{
    ContainerSpec, ContainerState, Event, ImageFiles, MachineUsage, Mount, PodSpec, PodState, PodUsage, Resources,
    Seccomp,
};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tracing::Instrument;

use crate::app_armor;
use crate::capabilities;
use crate::cdi;
use crate::cgroup::Cgroups;
use crate::connect::connect;
use crate::devices;
use crate::machine;
use crate::oci;
use crate::pod_cgroups::pod_usage;
use crate::shim::{self, Connection, call, call_with_short_timeout};
use crate::state_dirs::{Record, StateDirs, is_valid_id};
use crate::types::{EngineConfig, Error, ImageLayers, Result, Session};

/// Name of the shim's cgroup, a sibling of its containers' cgroups.
const SHIM_GROUP: &str = "shim";

/// Runs containers. Pods keep running after the engine is gone.
pub struct Engine {
    dirs: StateDirs,
    cgroups: Cgroups,
    shim: Executable,
    events: mpsc::UnboundedSender<Event>,
    receiver: Mutex<Option<mpsc::UnboundedReceiver<Event>>>,
    /// Per-pod locks that serialize creation and removal.
    locks: KeyedMutex,
    /// Serializes the allocation of user namespace ID ranges.
    ids: Mutex<()>,
    logs: LogLimits,
    cdi_dirs: Vec<PathBuf>,
    /// UIDs of the pods whose shim has an overdue response, so that only the first caller waits for it.
    overdue: Arc<Mutex<BTreeSet<String>>>,
    self_test_failure: Mutex<Option<Error>>,
}

impl Engine {
    /// Opens an engine on the configured directories. `list` returns pods started by an earlier engine. Interrupted
    /// removals are finished and orphaned directories are deleted.
    pub async fn open(config: EngineConfig) -> Result<Arc<Self>> {
        let cgroups = Cgroups::find(&config.cgroup_root)
            .map_err(Error::io("RuntimeError", "cannot find the cgroups"))?
            .inner(config.is_inner);
        let shim = shim::executable().map_err(Error::io("RuntimeError", "cannot load the shim program"))?;
        let dirs = StateDirs::open(&config)?;
        let probe = cgroups.clone();
        blocking(move || probe.create_root()).await?.map_err(Error::io(
            "RuntimeError",
            format!("cannot create cgroups under {}", config.cgroup_root.display()),
        ))?;
        let (events, receiver) = mpsc::unbounded_channel();
        let receiver = Mutex::new(Some(receiver));
        let (ids, logs) = (Mutex::default(), config.logs);
        let engine = Arc::new(Self {
            dirs,
            cgroups,
            shim,
            events,
            receiver,
            locks: KeyedMutex::default(),
            ids,
            logs,
            cdi_dirs: config.cdi_dirs,
            overdue: Arc::default(),
            self_test_failure: Mutex::default(),
        });
        engine.recover().await;
        Ok(engine)
    }

    /// Cleans up after an earlier engine that crashed.
    async fn recover(&self) {
        for uid in self.dirs.pods() {
            if self.dirs.spec(&uid).is_err()
                && let Err(error) = self.finish_removal(&uid).await
            {
                tracing::warn!(pod = uid, %error, "cannot clean up a leftover pod");
            }
        }
        // Keep containers without a claim that a shim still lists: older engines wrote no claims.
        let known = self.list().await.unwrap_or_default();
        let known: BTreeSet<String> =
            known.into_iter().flat_map(|pod| pod.containers).map(|container| container.id).collect();
        let dirs = self.dirs.clone();
        let _ = blocking(move || dirs.sweep(&known)).await;
    }

    /// Creates the pod's namespaces, cgroups and shim. Idempotent by UID.
    pub async fn create_pod(&self, spec: PodSpec) -> Result<PodState> {
        let options = extensions::pod_options(&spec);
        self.create_pod_with(spec, options).await
    }

    /// [`Self::create_pod`] with settings that Kubernetes does not have.
    pub async fn create_pod_with(&self, spec: PodSpec, options: PodOptions) -> Result<PodState> {
        if !is_valid_id(&spec.uid) {
            return Err(Error::new("CreatePodSandboxError", format!("invalid pod UID {:?}", spec.uid)));
        }
        let _guard = self.locks.lock(&spec.uid).await;
        if self.dirs.is_active(&spec.uid) {
            let state = self.state(&spec.uid).await?;
            if !state.broken {
                return Ok(state);
            }
        }
        self.finish_removal(&spec.uid).await?;
        let span = tracing::debug_span!("sandbox", namespace = %spec.namespace, name = %spec.name, uid = %spec.uid);
        let created = self.create_sandbox(&spec, options).instrument(span).await;
        if created.is_err()
            && let Err(error) = self.finish_removal(&spec.uid).await
        {
            tracing::warn!(pod = spec.uid, %error, "cannot clean up a partially created pod");
        }
        created
    }

    async fn create_sandbox(&self, spec: &PodSpec, options: PodOptions) -> Result<PodState> {
        let failed = |what: &'static str| Error::io("CreatePodSandboxError", what);
        // Write the spec first, so that everything else can be found after a crash.
        self.dirs.save_spec(spec).map_err(failed("cannot write the pod's spec file"))?;
        let cgroup = self.cgroups.pod(&spec.qos, &spec.uid);
        let (cgroups, resources) = (self.cgroups.clone(), spec.resources.clone());
        let procs = blocking(move || {
            cgroups.create(&cgroup, &resources)?;
            cgroups.create(&cgroup.join(SHIM_GROUP), &Resources::default())
        })
        .await?
        .map_err(failed("cannot create the pod's cgroup"))?;
        tracing::debug!(qos = spec.qos, "created pod cgroup");
        let first_id = if spec.user_namespace {
            let _guard = self.ids.lock();
            Some(self.dirs.claim_ids(&spec.uid).map_err(failed("cannot allocate IDs for the pod's user namespace"))?)
        } else {
            None
        };
        self.start_shim(&PodConfig {
            uid: spec.uid.clone(),
            namespace: spec.namespace.clone(),
            name: spec.name.clone(),
            hostname: spec.hostname.clone(),
            dir: self.dirs.pod(&spec.uid),
            host_network: spec.host_network,
            host_ipc: spec.host_ipc,
            share_pid: spec.share_pid,
            sysctls: spec.sysctls.clone(),
            first_id,
            cgroups: procs,
            options,
        })
        .await?;
        tracing::debug!(host_network = spec.host_network, user_namespace = spec.user_namespace, "started shim");
        let state = self.state(&spec.uid).await?;
        // Without a watch, nothing would report the death of the shim.
        self.watch(&spec.uid).await?;
        Ok(state)
    }

    async fn start_shim(&self, config: &PodConfig) -> Result<()> {
        let failed = |what: &'static str| Error::io("CreatePodSandboxError", what);
        let json =
            serde_json::to_vec(config).map_err(|error| Error::new("CreatePodSandboxError", error.to_string()))?;
        let log = std::fs::OpenOptions::new().create(true).append(true).open(config.dir.join("shim.log"));
        let log = log.map_err(failed("cannot create the shim's log"))?;
        let mut shim = tokio::process::Command::from(shim::SHIM_PROGRAM.command(self.shim.path()))
            // Identifies the shim in process listings.
            .arg(format!("{}/{}", config.namespace, config.name))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .map_err(failed("cannot start the shim"))?;
        if let Some(mut stdin) = shim.stdin.take() {
            // A shim that does not read its stdin reports the cause when it exits.
            let _ = stdin.write_all(&json).await;
        }
        let output = tokio::time::timeout(shim::START_TIMEOUT, shim.wait_with_output()).await;
        let output =
            output.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(failed("cannot wait for the shim"))?;
        if output.status.success() {
            return Ok(());
        }
        let log_text = std::fs::read_to_string(config.dir.join("shim.log")).unwrap_or_default();
        let reason = log_text.lines().last().unwrap_or("no error output").to_owned();
        Err(Error::new("CreatePodSandboxError", format!("the pod's shim failed to start: {reason}")))
    }

    /// Kills the pod's remaining processes and removes all its resources. Idempotent.
    pub async fn remove_pod(&self, uid: &str) -> Result<()> {
        if !is_valid_id(uid) {
            return Ok(());
        }
        let _guard = self.locks.lock(uid).await;
        self.finish_removal(uid).await
    }

    /// Removes a pod, even if it is partially created or partially removed.
    async fn finish_removal(&self, uid: &str) -> Result<()> {
        let dir = self.dirs.pod(uid);
        if !dir.exists() {
            return Ok(());
        }
        tracing::debug!(uid, "removing sandbox");
        let spec = self.dirs.last_spec(uid);
        // Mark the pod first, so that its watcher expects the exit and a later engine resumes the removal.
        self.dirs.mark_for_removal(uid).map_err(Error::io("RemovePodError", "cannot mark the pod for removal"))?;
        let known = match self.probe(uid).await {
            Ok(Reply::Pod(pod)) => pod.containers.into_iter().map(|state| state.id).collect(),
            _ => Vec::new(),
        };
        // Removing the cgroups kills a shim that does not respond.
        let _ = call_with_short_timeout(&dir, &Request::Stop).await;
        let paths = match &spec {
            Some(spec) => vec![self.cgroups.pod(&spec.qos, uid)],
            None => self.cgroups.pod_candidates(uid).to_vec(),
        };
        let (cgroups, dirs, uid) = (self.cgroups.clone(), self.dirs.clone(), uid.to_owned());
        blocking(move || {
            paths.iter().try_for_each(|path| cgroups.remove(path))?;
            known.iter().try_for_each(|id| dirs.remove_container(&uid, id))?;
            dirs.remove_pod(&uid)
        })
        .await?
        .map_err(Error::io("RemovePodError", "cannot remove the pod"))
    }

    /// Creates and starts a container. `images` must contain its image and those of its image volumes.
    pub async fn start_container(&self, mut spec: ContainerSpec, images: &ImageLayers) -> Result<ContainerState> {
        capabilities::apply_cri_rules(&mut spec);
        Ok(self.start_with(spec, images, ContainerOptions::default()).await?.0)
    }

    /// [`Self::start_container`] with settings that Kubernetes does not have, in a pod that this release created. Also
    /// returns a session if `options.attach` is set.
    pub async fn start_with(
        &self,
        spec: ContainerSpec,
        images: &ImageLayers,
        options: ContainerOptions,
    ) -> Result<(ContainerState, Option<Session>)> {
        let span = tracing::debug_span!("container", uid = %spec.pod_uid, name = %spec.name, id = %spec.id);
        Box::pin(self.launch(spec, images, options)).instrument(span).await
    }

    async fn launch(
        &self,
        mut spec: ContainerSpec,
        images: &ImageLayers,
        mut options: ContainerOptions,
    ) -> Result<(ContainerState, Option<Session>)> {
        extensions::move_to_options(&mut spec, &mut options)?;
        let failed = |what: &'static str| Error::io("CreateContainerError", what);
        if !is_valid_id(&spec.id) {
            return Err(Error::new("CreateContainerError", format!("invalid container ID {:?}", spec.id)));
        }
        let _guard = self.locks.lock(&spec.pod_uid).await;
        let pod = self.dirs.spec(&spec.pod_uid)?;
        shim::check_features(self.dirs.shim_version(&spec.pod_uid)?, &spec)?;
        let mut devices = devices::Devices::default();
        if shim::has_cdi_device(&spec) {
            let (dirs, has_user_namespace) = (self.cdi_dirs.clone(), pod.user_namespace);
            let inject =
                move || cdi::inject(&dirs, &mut spec, &mut options, has_user_namespace).map(|it| (spec, options, it));
            (spec, options, devices) = blocking(inject).await??;
        }
        let mut capabilities = capabilities::for_container(&spec)?;
        let seccomp_profile = match &spec.seccomp {
            Seccomp::File(path) => Some(seccomp_profile(path)?),
            Seccomp::Default | Seccomp::Unconfined => None,
        };
        let layers = layers_of(images, &spec.image)?;
        let mounts = resolve_mounts(images, spec.mounts)?;
        let app_armor = app_armor::resolve(spec.app_armor, spec.privileged).await?;
        let (nodes, rules) = devices::resolve(&spec.devices)?;
        let (devices, allowed) = ([nodes, devices.0].concat(), [rules, devices.1].concat());
        let record = Record { stop_signal: spec.stop_signal, state: None };
        self.dirs.claim(&spec.pod_uid, &spec.id, &record).map_err(failed("cannot claim the container's directory"))?;
        let cgroup = self.cgroups.pod(&pod.qos, &spec.pod_uid).join(&spec.id);
        let (cgroups, resources, path, privileged) =
            (self.cgroups.clone(), spec.resources, cgroup.clone(), spec.privileged);
        let (oci_resources, attach) = (options.oci_resources.take(), options.attach);
        let created = blocking(move || -> std::io::Result<_> {
            let procs = cgroups.create(&path, &resources)?;
            let more = if let Some(json) = oci_resources {
                let written = oci::write_resources(&cgroups, &path, &json);
                written.and_then(|()| oci::allowed_devices(&json)).map_err(std::io::Error::other)?
            } else {
                cgroups.enable_oom_group(&path);
                Some(Vec::new())
            };
            Ok((
                procs,
                privileged || more.is_none_or(|more| cgroups.restrict_devices(&path, &[allowed, more].concat())),
            ))
        });
        let (procs, restricted) = created.await?.map_err(failed("cannot create the container's cgroup"))?;
        tracing::debug!(image = spec.image, layers = layers.len(), mounts = mounts.len(), "created container cgroup");
        if !restricted {
            capabilities.retain(|capability| *capability != capabilities::MKNOD);
        }
        let container = Container {
            dir: self.dirs.container(&spec.id),
            cgroups: procs,
            oom_file: self.cgroups.oom_file(&cgroup),
            capabilities,
            host_pid: pod.host_pid,
            target: spec.target,
            no_devices: !restricted,
            id: spec.id,
            name: spec.name,
            attempt: spec.attempt,
            image: spec.image,
            layers,
            args: spec.args,
            env: spec.env,
            cwd: spec.cwd,
            mounts,
            image_volumes: spec.image_volumes,
            devices,
            user: spec.user,
            privileged: spec.privileged,
            read_only_root: spec.read_only_root,
            no_new_privileges: spec.no_new_privileges,
            seccomp: spec.seccomp != Seccomp::Unconfined,
            seccomp_profile,
            app_armor,
            unmasked: spec.unmasked,
            log_path: spec.log_path,
            log_limits: options.log_limits.unwrap_or(self.logs),
            tty: spec.tty,
            stdin: spec.stdin,
            stdin_once: spec.stdin_once,
            oom_score_adj: spec.oom_score_adj,
            options,
            ..Container::default()
        };
        let (id, uid) = (container.id.clone(), spec.pod_uid);
        let started = async {
            let mut connection = Connection::open(&self.dirs.pod(&uid)).await.map_err(shim::connection_error)?;
            Ok::<_, Error>((connection.call(&Request::Start(Box::new(container))).await?, connection))
        };
        match started.await {
            Ok((Reply::Started(state), mut connection)) => {
                tracing::debug!(pid = state.pid, "started container");
                if let Err(error) = self.dirs.claim(&uid, &id, &Record { state: Some(state.clone()), ..record }) {
                    tracing::warn!(container = id, %error, "cannot record the start of a container");
                }
                self.self_test_failure.lock().take();
                if !attach {
                    return Ok((state, None));
                }
                let reply = connection.receive().await.map_err(shim::connection_error)?;
                Ok((state, Some(sessions::open(connection, &reply, None)?)))
            }
            Ok(_) => Err(Error::new("CreateContainerError", "unexpected reply from the shim")),
            Err(error) => {
                tracing::debug!(container = id, %error, "container failed to start");
                let (cgroups, dirs) = (self.cgroups.clone(), self.dirs.clone());
                let _ = blocking(move || cgroups.remove(&cgroup).and_then(|()| dirs.remove_container(&uid, &id))).await;
                Err(error)
            }
        }
    }

    /// Updates the limits of a running container, or of the whole pod. `None` fields are left unchanged.
    pub async fn update(&self, pod_uid: &str, id: Option<&str>, resources: Resources) -> Result<()> {
        let failed = |what: String| Error::io("ResizeError", what);
        let pod = self.dirs.spec(pod_uid)?;
        let mut path = self.cgroups.pod(&pod.qos, pod_uid);
        if let Some(id) = id {
            if !is_valid_id(id) {
                return Err(Error::new("ResizeError", format!("invalid container ID {id:?}")));
            }
            path.push(id);
        }
        let (cgroups, what) = (self.cgroups.clone(), format!("cannot change the limits of {}", path.display()));
        blocking(move || cgroups.update(&path, &resources)).await?.map_err(failed(what))
    }

    /// Updates the limits of a running container from the `linux.resources` object of an OCI runtime specification.
    pub async fn update_from_oci(&self, pod_uid: &str, id: &str, json: String) -> Result<()> {
        let (cgroups, path) = (self.cgroups.clone(), self.cgroup_of(pod_uid, id)?);
        blocking(move || oci::write_resources(&cgroups, &path, &json))
            .await?
            .map_err(|why| Error::new("ResizeError", why))
    }

    /// Freezes or thaws all processes of a container.
    pub async fn freeze(&self, pod_uid: &str, id: &str, frozen: bool) -> Result<()> {
        let (cgroups, path) = (self.cgroups.clone(), self.cgroup_of(pod_uid, id)?);
        blocking(move || cgroups.freeze(&path, frozen))
            .await?
            .map_err(Error::io("RuntimeError", "cannot use the freezer"))
    }

    /// Returns the host PIDs of a container's processes.
    pub fn processes(&self, pod_uid: &str, id: &str) -> Result<Vec<i32>> {
        Ok(self.cgroups.processes(&self.cgroup_of(pod_uid, id)?))
    }

    /// Reads a file of a container's cgroup, from the hierarchy that has it.
    #[must_use]
    pub fn read_cgroup_file(&self, pod_uid: &str, id: &str, name: &str) -> Option<String> {
        self.cgroups.read(&self.cgroup_of(pod_uid, id).ok()?, name)
    }

    /// Whether limits use cgroup v2.
    #[must_use]
    pub fn has_cgroup_v2(&self) -> bool {
        self.cgroups.is_v2()
    }

    /// Sets the combined limits of all pods. `None` removes a limit.
    pub async fn limit_all(&self, limits: Resources) -> Result<()> {
        let cgroups = self.cgroups.clone();
        Ok(blocking(move || cgroups.limit_all(&limits)).await?)
    }

    /// Removes a container and its root file system, but not its log. Kills it if it is still running. Idempotent.
    pub async fn remove_container(&self, pod_uid: &str, id: &str) -> Result<()> {
        if !is_valid_id(pod_uid) || !is_valid_id(id) {
            return Ok(());
        }
        let _guard = self.locks.lock(pod_uid).await;
        let path = self.dirs.last_spec(pod_uid).map(|pod| self.cgroups.pod(&pod.qos, pod_uid).join(id));
        let failed = |error| Error::io("RemoveContainerError", format!("cannot remove container {id}"))(error);
        let cgroups = self.cgroups.clone();
        blocking(move || path.map_or(Ok(()), |path| cgroups.remove(&path))).await?.map_err(failed)?;
        let _ = call_with_short_timeout(&self.dirs.pod(pod_uid), &Request::Remove { id: id.to_owned() }).await;
        let (dirs, uid, container_id) = (self.dirs.clone(), pod_uid.to_owned(), id.to_owned());
        blocking(move || dirs.remove_container(&uid, &container_id)).await?.map_err(failed)
    }

    /// Returns the event receiver. There is only one; later calls get a closed channel.
    pub fn events(&self) -> mpsc::UnboundedReceiver<Event> {
        let receiver = self.receiver.lock().take();
        receiver.unwrap_or_else(|| mpsc::unbounded_channel().1)
    }

    /// Connects to a TCP port on the pod's loopback interface.
    pub async fn connect(&self, pod_uid: &str, port: u16) -> Result<TcpStream> {
        connect(self.last_known_state(pod_uid).await?.netns, port).await
    }

    /// Reopens a container's log file at the same path.
    pub async fn reopen_log(&self, pod_uid: &str, id: &str) -> Result<()> {
        call(&self.dirs.pod(pod_uid), &Request::ReopenLog { id: id.to_owned() }).await.map(drop)
    }

    /// Returns a pod's resource usage. Reads only kernel counters, so the shim is not woken.
    pub async fn usage(&self, pod_uid: &str) -> Result<PodUsage> {
        let pod = self.dirs.spec(pod_uid)?;
        let (cgroups, path) = (self.cgroups.clone(), self.cgroups.pod(&pod.qos, pod_uid));
        Ok(blocking(move || pod_usage(&cgroups, path, SHIM_GROUP, !pod.host_network)).await?)
    }

    /// Returns the host's capacity and usage.
    pub async fn machine(&self) -> Result<MachineUsage> {
        let (dir, cgroups) = (self.dirs.container(""), self.cgroups.clone());
        Ok(blocking(move || machine::read_usage(&cgroups, &dir, &dir)).await?)
    }

    /// Returns the directories that the shim has created for the `VOLUME`s of a container's image.
    #[must_use]
    pub fn image_volume_dirs(&self, id: &str) -> Vec<PathBuf> {
        let all = (0_u32..).map(|index| self.dirs.container(id).join(format!("volume-{index}")));
        all.take_while(|dir| dir.exists()).collect()
    }

    /// Returns the path of a container's writable layer.
    #[must_use]
    pub fn writable_layer(&self, id: &str) -> PathBuf {
        self.dirs.container(id).join("upper")
    }
}

fn layers_of(images: &ImageLayers, id: &str) -> Result<Vec<PathBuf>> {
    let missing = || Error::new("CreateContainerError", format!("the layers of image {id:?} are unknown"));
    images.get(id).cloned().ok_or_else(missing)
}

fn resolve_mounts(images: &ImageLayers, mounts: Vec<Mount>) -> Result<Vec<corten_shim::Mount>> {
    let resolve = |ImageFiles { id, path }| layers_of(images, &id).map(|layers| ResolvedImage { id, layers, path });
    mounts.into_iter().map(|mount| mount.try_map_image(resolve)).collect()
}

fn seccomp_profile(path: &Path) -> Result<SeccompProfile> {
    let failed = |error| Error::new("CreateContainerError", format!("cannot load seccomp profile {path:?}: {error}"));
    Ok(SeccompProfile { path: path.to_owned(), text: std::fs::read_to_string(path).map_err(failed)? })
}
