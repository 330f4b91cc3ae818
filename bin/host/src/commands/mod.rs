//! The commands that work on this machine's files and processes, one file each.

mod backup;
pub(crate) mod compose;
mod doctor;
mod down;
mod hollow;
mod image;
mod install;
mod join;
mod join_server;
mod member;
pub(crate) mod oci;
mod reset;
mod shutdown;
mod snapshot;
mod status;
mod store;
mod uninstall;
mod up;
mod volume;

use std::process::ExitCode;

#[derive(clap::Subcommand)]
#[expect(missing_docs, reason = "a comment would replace the help text of the program")]
#[expect(private_interfaces, reason = "only clap constructs the arguments")]
pub enum Command {
    /// Start a cluster on this machine: API server, controllers, scheduler and node; or restart a worker
    Up(up::Arguments),
    /// Add this machine to a cluster, as a worker or as a server
    Join(join::Arguments),
    #[command(subcommand, about = corten_cli::member::ABOUT)]
    Member(member::Member),
    /// Back up and restore the whole cluster, with its volumes and images
    #[command(subcommand)]
    Backup(Box<backup::Backup>),
    /// List local volumes, or move them to another node
    #[command(subcommand)]
    Volume(volume::Volume),
    /// Save and restore the cluster's objects and keys, without volumes
    #[command(subcommand)]
    Snapshot(Box<snapshot::Snapshot>),
    /// Verify or repair this server's store, or rotate its encryption key
    #[command(subcommand)]
    Store(store::Store),
    Status(corten_cli::status::Arguments),
    /// Check whether this machine can run pods and suggest fixes; accepts the options of `up`
    Doctor(doctor::Arguments),
    /// Run the cluster as a systemd service; accepts the options of `up` and adds them to the configuration file
    Install(install::Arguments),
    /// Stop the cluster and remove its systemd service; data is preserved
    Uninstall,
    /// Stop the pods gracefully, then the cluster; data is preserved
    Down(down::Arguments),
    /// Perform a graceful node shutdown: terminate pods in priority order, then exit
    Shutdown(shutdown::Arguments),
    /// Stop the cluster and delete all of its data
    Reset(reset::Arguments),
    /// Run hollow nodes (simulated, without containers) for scale testing
    Hollow(hollow::Arguments),
    /// Manage container images on this machine
    #[command(subcommand)]
    Image(image::Image),
    #[command(flatten)]
    Compose(corten_common::compose::Command),
    /// Run OCI bundles; a runc-compatible runtime for containerd, Podman and Docker
    Oci(Box<oci::Arguments>),
}

impl Command {
    /// Runs the command.
    pub fn run(self) -> anyhow::Result<ExitCode> {
        // A stricter inherited umask would make volumes and /etc/hosts unreadable in non-root containers.
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
        match self {
            Self::Up(arguments) => return up::run(&arguments),
            Self::Store(store) => return store::run(&store),
            Self::Doctor(arguments) => return doctor::run(&arguments),
            Self::Status(arguments) => return status::run(&arguments),
            Self::Reset(arguments) => return reset::run(&arguments),
            Self::Image(image) => return image::run(image),
            Self::Compose(command) => return compose::run(&command),
            Self::Oci(arguments) => return oci::run(*arguments),
            Self::Join(arguments) => join::run(&arguments)?,
            Self::Member(member) => member::run(&member)?,
            Self::Backup(backup) => backup::run(&backup)?,
            Self::Volume(volume) => volume::run(&volume)?,
            Self::Snapshot(snapshot) => snapshot::run(&snapshot)?,
            Self::Install(arguments) => install::run(&arguments)?,
            Self::Uninstall => uninstall::run()?,
            Self::Down(arguments) => down::run(&arguments)?,
            Self::Shutdown(arguments) => shutdown::run(&arguments)?,
            Self::Hollow(arguments) => hollow::run(arguments)?,
        }
        Ok(ExitCode::SUCCESS)
    }
}
