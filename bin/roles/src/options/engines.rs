//! The engines of the built-in runtime. Each user has its own, so that none cleans up another's containers.

use corten_config::Options;
use corten_config::paths::Paths;
use corten_runtime::{EngineConfig, LogLimits};

/// The engines of a node.
pub trait Engines {
    /// Returns the engine for the agent's pods, in which the others are nested.
    fn engine(&self) -> EngineConfig;

    /// Returns the engine for pods created through the CRI socket. It is nested in the node's, and hidden from the
    /// agent.
    fn cri_engine(&self) -> EngineConfig {
        self.engine().nested("cri")
    }

    /// Returns the engine for Docker containers.
    fn docker_engine(&self) -> EngineConfig {
        self.engine().nested("docker")
    }

    /// Returns the engine for build steps.
    fn build_engine(&self) -> EngineConfig {
        self.engine().nested("build")
    }
}

impl Engines for Paths {
    fn engine(&self) -> EngineConfig {
        let ([data_dir, run_dir], cgroup_root) = (self.runtime_dirs(), self.cgroup_root.clone());
        EngineConfig {
            data_dir,
            run_dir,
            cgroup_root,
            logs: LogLimits::default(),
            is_inner: false,
            cdi_dirs: corten_runtime::CDI_DIRS.map(Into::into).into(),
        }
    }
}

/// Returns the limits of container logs.
pub(crate) fn log_limits(options: &Options) -> LogLimits {
    LogLimits { size: options.container_log_max_size, files: options.container_log_max_files.into() }
}
