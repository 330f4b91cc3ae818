//! Users and security profiles of containers.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// User and groups that a container is configured to run as.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The image's `user[:group]`, resolved against the container's /etc/passwd and /etc/group.
    pub name: String,
    /// Overrides the user in `name`.
    pub uid: Option<u32>,
    /// Overrides the group in `name`.
    pub gid: Option<u32>,
    /// Supplementary groups.
    pub groups: Vec<u32>,
    /// Do not add supplementary groups from the container's /etc/group.
    #[serde(default)]
    pub strict: bool,
}

/// Resolved UID and GIDs of a container process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// UID.
    pub uid: u32,
    /// Primary GID.
    pub gid: u32,
    /// All GIDs.
    pub groups: Vec<u32>,
}

/// The seccomp profile of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seccomp {
    /// No filter.
    Unconfined,
    /// The runtime's default profile.
    Default,
    /// A profile file: the seccomp section of the OCI runtime specification, as JSON.
    File(PathBuf),
}

/// The AppArmor confinement of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppArmor {
    /// No profile.
    Unconfined,
    /// The runtime's profile, if the host supports AppArmor and the container is not privileged.
    Default,
    /// A profile that is loaded on the host.
    Profile(String),
}
