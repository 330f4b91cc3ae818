//! Executes `RUN`.

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;

use corten_image::{DiffOptions, Layer, Tree, write_diff};
use corten_runtime::{
    ContainerOptions, ContainerSpec, ImageLayers, Limit, LogLimits, Session, Tmpfs, User, WritableLayer,
};
use futures::future::Either;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

use super::confinement::refusal;
use super::mounts::{Content, Directories, Mounts, set_access};
use super::stages::{Produced, Task};
use super::{Build, describe};
use crate::files::{create_private_directory, remove_stubs};
use crate::plan::{Access, Run};
use crate::{Error, ErrorKind, Event, NetworkMode, Request, Result, Ulimit};

/// The mount points that the runtime creates in every container.
const KERNEL_MOUNTS: [&str; 3] = ["/proc", "/dev", "/sys"];
const MAX_LOG_CHUNK_BYTES: usize = 64 << 10;
/// The output goes to the client, and the run directory is in memory.
const UNREAD_LOG: LogLimits = LogLimits { size: 256 << 10, files: 2 };
const DEFAULT_SHM_BYTES: u64 = 64 << 20;
/// The name under which the engine gets the step's layers.
const IMAGE: &str = "build";

impl Build {
    pub(super) async fn run(self: &Arc<Self>, task: Task<'_>, run: &Run) -> Result<Produced> {
        if run.network == NetworkMode::Host && self.confinement().is_some() {
            return Err(refusal("the host's network", "remove the network mode `host`"));
        }
        let mut contents = Vec::new();
        for mount in &run.mounts {
            contents.push(self.mount_content(task, mount).await?);
        }
        let description = describe(run)?;
        let mut inputs = vec![task.parent.key.as_str(), &description, self.hostname()];
        let options = self.cached_options();
        inputs.extend(options.iter().map(String::as_str));
        inputs.extend(contents.iter().flatten().map(|content| content.digest.as_str()));
        let make = async {
            let volatile = self.shared.config.run_dir.join(&self.id).join(self.unique_id());
            let directories = Directories { work: self.temporary_path(), volatile };
            let layer = self.run_in(task, run, &contents, &directories).await;
            self.remove_later(directories.volatile);
            self.remove_later(directories.work);
            layer
        };
        self.cached(task, &inputs, Box::pin(make)).await
    }

    /// The options of the request that are part of a step's key. As in BuildKit, the addresses of hosts are not.
    fn cached_options(&self) -> Vec<String> {
        let Request { network_name, extra_hosts, ulimits, shm_size, .. } = &self.request;
        let mut options = Vec::from_iter(network_name.iter().map(|name| format!("network {name}")));
        options.extend(extra_hosts.iter().map(|(name, _)| format!("host {name}")));
        options.extend(ulimits.iter().map(|Ulimit { name, soft, hard }| format!("ulimit {name} {soft} {hard}")));
        options.extend(shm_size.map(|size| format!("shm {size}")));
        options
    }

    async fn run_in(
        self: &Arc<Self>,
        task: Task<'_>,
        run: &Run,
        contents: &[Option<Content>],
        directories: &Directories,
    ) -> Result<Layer> {
        let mut mounts = self.prepare_mounts(task, &run.mounts, contents, directories).await?;
        let _turn = if self.confinement().is_some() && self.pod_for(run.network).is_none() {
            Either::Left(self.or_cancel(self.steps.write()).await?)
        } else {
            Either::Right(self.or_cancel(self.steps.read()).await?)
        };
        let sandbox = self.take_sandbox(run.network).await?;
        for (target, content) in [("/etc/hosts", self.hosts()), ("/etc/resolv.conf", sandbox.resolv_conf.clone())] {
            if run.mounts.iter().all(|mount| mount.target != target) {
                mounts.file(&directories.volatile, target, content.into(), Access { mode: 0o644, uid: 0, gid: 0 });
            }
        }
        let (files, layers) = (std::mem::take(&mut mounts.files), task.parent.layers.clone());
        let paths = [directories.work.clone(), directories.volatile.clone()];
        let lower = self.blocking(move |build| {
            paths.iter().try_for_each(|path| create_private_directory(path))?;
            for (path, content, access) in files {
                let written = std::fs::write(&path, content).and_then(|()| set_access(&path, access));
                written.map_err(Error::context(format!("cannot write {}", path.display())))?;
            }
            Ok(build.lease.add_layers(&layers)?)
        });
        let images = ImageLayers::from([(IMAGE.to_owned(), lower.await?)]);
        let (spec, options) = self.container(run, &sandbox.id, &mounts, directories)?;
        let mut targets = KERNEL_MOUNTS.map(PathBuf::from).to_vec();
        targets.extend(mounts.binds.iter().map(|mount| mount.target.clone()));
        targets.extend(mounts.tmpfs.iter().map(|mount| mount.target.clone()));

        let (engine, id, command) = (self.engine_for(run.network), spec.id.clone(), run.args.join(" "));
        let failed = |why: String| format!("process {command:?} did not complete successfully: {why}");
        let started = Box::pin(engine.start_with(spec, &images, options)).await;
        let (_, session) = started.map_err(|error| Error::failed(failed(error.message)))?;
        let code = self.or_cancel(self.follow(task.id, session)).await;
        // This kills a cancelled command before its cache mounts are released.
        engine.remove_container(&sandbox.id, &id).await?;
        drop(mounts);
        self.return_sandbox(sandbox);
        match code?.ok_or_else(|| Error::failed(failed("its shim exited".to_owned())))? {
            0 => {}
            code => {
                let message = failed(format!("exit code: {code}"));
                return Err(Error { kind: ErrorKind::Exit { command, code }, message, location: None });
            }
        }
        let (upper, mut layers) = (directories.work.join("upper"), task.parent.layers.clone());
        self.blocking(move |build| {
            let base = Tree::open(&images[IMAGE]);
            base.and_then(|base| remove_stubs(&upper, &base, &targets))
                .map_err(Error::context("cannot remove mount points"))?;
            let layer = build.write_layer(|output| Ok(write_diff(&upper, &DiffOptions::default(), output)?))?;
            layers.push(layer.clone());
            // Other images with this layer would share the directory, which can have more than its tar, such as sockets.
            if build.confinement().is_none() {
                build.lease.adopt_upper(&layers, &upper)?;
            }
            Ok(layer)
        })
        .await
    }

    fn container(
        &self,
        run: &Run,
        sandbox: &str,
        mounts: &Mounts,
        directories: &Directories,
    ) -> Result<(ContainerSpec, ContainerOptions)> {
        let name = |entry: &String| entry.split('=').next().unwrap_or_default().to_owned();
        let secrets: Vec<String> = mounts.env.iter().map(name).collect();
        let env = run.env.iter().chain(&run.proxy_env).filter(|entry| !secrets.contains(&name(entry)));
        let spec = ContainerSpec {
            id: self.unique_id(),
            pod_uid: sandbox.to_owned(),
            name: "step".to_owned(),
            image: IMAGE.to_owned(),
            args: run.args.clone(),
            env: env.chain(&mounts.env).cloned().collect(),
            cwd: run.cwd.clone().into(),
            mounts: mounts.binds.clone(),
            user: User { name: run.user.clone(), ..User::default() },
            resources: self.request.resources.clone(),
            log_path: directories.volatile.join("log"),
            ..ContainerSpec::default()
        };
        // With any tmpfs, the runtime also orders all mounts parents first.
        let size = self.request.shm_size.filter(|size| *size > 0).unwrap_or(DEFAULT_SHM_BYTES);
        let shm = Tmpfs { target: "/dev/shm".into(), options: vec!["noexec".to_owned(), format!("size={size}")] };
        let options = ContainerOptions {
            writable_layer: Some(WritableLayer { dir: directories.work.clone(), durable: false }),
            tmpfs: [shm].into_iter().chain(mounts.tmpfs.iter().cloned()).collect(),
            rlimits: self.rlimits()?,
            attach: true,
            exact_output: true,
            log_limits: Some(UNREAD_LOG),
            ..ContainerOptions::default()
        };
        Ok((self.confine(spec), options))
    }

    pub(super) fn rlimits(&self) -> Result<Vec<Limit>> {
        let convert = |Ulimit { name, soft, hard }: &Ulimit| {
            let resource = corten_runtime::oci::rlimit(name)
                .ok_or_else(|| Error::invalid(format!("invalid ulimit type: {name}")))?;
            let [soft, hard] = [*soft, *hard].map(|limit| u64::try_from(limit).unwrap_or(u64::MAX));
            Ok(Limit { resource, soft, hard })
        };
        self.request.ulimits.iter().map(convert).collect()
    }

    /// Reports a command's output. Returns its exit code.
    async fn follow(&self, step: &str, session: Option<Session>) -> Option<i32> {
        let Session { stdout, stderr, exit, .. } = session?;
        tokio::join!(self.forward(step, stdout, false), self.forward(step, stderr, true), exit).2.ok()
    }

    async fn forward(&self, step: &str, stream: Option<OwnedFd>, is_stderr: bool) {
        let Some(Ok(mut stream)) = stream.map(pipe::Receiver::from_owned_fd) else { return };
        let mut buffer = vec![0; MAX_LOG_CHUNK_BYTES];
        while let Ok(length @ 1..) = stream.read(&mut buffer).await {
            self.client
                .progress(Event::Log { step: step.to_owned(), is_stderr, data: buffer[..length].to_vec() })
                .await;
        }
    }
}
