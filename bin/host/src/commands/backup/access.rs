//! The options that name a repository, and this machine's server.

use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use corten_admin_api::backups::{self, Record};
use corten_backup::Location;
use corten_cluster_backup::{Access, Cluster, Repository, TlsPort};
use corten_config::{Options, Values};
use corten_pki::cluster_fingerprint;
use corten_transfer::Layout;

use crate::commands::snapshot::server_dir::{ServerArguments, ServerDir};
use crate::instance;

#[derive(clap::Args)]
pub(in crate::commands) struct RepositoryArguments {
    /// A directory on this machine, or s3://BUCKET/PREFIX [default: the option backup-repository]
    #[arg(long, value_name = "LOCATION")]
    repository: Option<String>,
    /// File with the repository's password [default: the option backup-password-file]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// URL of an S3-compatible service [default: the option snapshot-s3-endpoint]
    #[arg(long, value_name = "URL", alias = "snapshot-s3-endpoint")]
    s3_endpoint: Option<String>,
    /// Region of the bucket [default: the option snapshot-s3-region]
    #[arg(long, value_name = "REGION", alias = "snapshot-s3-region")]
    s3_region: Option<String>,
    /// File with the access key [default: the option snapshot-s3-credentials-file]
    #[arg(long, value_name = "FILE", alias = "snapshot-s3-credentials-file")]
    s3_credentials_file: Option<PathBuf>,
    /// Name the bucket in the host name [default: the option snapshot-s3-virtual-hosted]
    #[arg(long, alias = "snapshot-s3-virtual-hosted")]
    s3_virtual_hosted: bool,
    /// Send a checksum with each upload [default: the option snapshot-s3-checksums]
    #[arg(long, alias = "snapshot-s3-checksums")]
    s3_checksums: bool,
    #[command(flatten)]
    pub(super) server: ServerArguments,
}

/// This machine's server, with the options of the command over its own.
pub(in crate::commands) struct Server {
    pub(super) dir: ServerDir,
    pub(super) options: Options,
    /// Whether the command names the repository.
    has_repository_flag: bool,
}

impl RepositoryArguments {
    pub(super) fn load(&self) -> anyhow::Result<Server> {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let given = [
            ("backup-repository", self.repository.clone()),
            ("backup-password-file", path(&self.password_file)),
            ("snapshot-s3-endpoint", self.s3_endpoint.clone()),
            ("snapshot-s3-region", self.s3_region.clone()),
            ("snapshot-s3-credentials-file", path(&self.s3_credentials_file)),
            ("snapshot-s3-virtual-hosted", self.s3_virtual_hosted.then(|| "true".to_owned())),
            ("snapshot-s3-checksums", self.s3_checksums.then(|| "true".to_owned())),
        ];
        let mut values = Values::default();
        given
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .for_each(|(name, value)| values.set(name, value));
        let mut server = Server::load(&self.server, &values)?;
        server.has_repository_flag = self.repository.is_some();
        if let Some(Location::Local(dir)) = &mut server.options.backup_repository {
            let has_s3_flags = values.0.keys().any(|name| name.starts_with("snapshot-s3-"));
            ensure!(!has_s3_flags, "the --s3 options apply to s3:// URLs, and {} is a local path", dir.display());
            *dir = std::path::absolute(&*dir)?;
        }
        Ok(server)
    }
}

impl Server {
    pub(in crate::commands) fn load(arguments: &ServerArguments, values: &Values) -> anyhow::Result<Self> {
        let _ = corten_base::crypto_provider().install_default();
        crate::descriptors::raise_limit();
        let dir = arguments.load()?;
        let options = values.over(&dir.options).parse()?;
        Ok(Self { dir, options, has_repository_flag: false })
    }

    /// Fails in a passive copy, whose backups would pass for the original's.
    pub(super) fn require_active(&self) -> anyhow::Result<()> {
        let problem = backups::passive_copy();
        ensure!(!self.options.passive, "{}; {}", problem.message, problem.remedy);
        Ok(())
    }

    pub(super) fn layout(&self) -> anyhow::Result<Layout> {
        corten_roles::transfer_layout(&self.dir.settings, &self.options)
    }

    /// Returns the run directory if the server is running.
    pub(super) fn running(&self) -> anyhow::Result<Option<&PathBuf>> {
        let Some(run_dir) = self.dir.run_dir.as_ref() else { return Ok(None) };
        Ok(instance::find(run_dir)?.map(|_| run_dir))
    }

    pub(in crate::commands) fn cluster(&self) -> anyhow::Result<Cluster> {
        let data_dir = self.dir.settings.paths.data_dir.display();
        let run_dir =
            self.running()?.with_context(|| format!("no server runs in {data_dir}: start it with `corten up`"))?;
        let node = &self.dir.settings.node;
        let url = format!("https://{}", node.api_address());
        let pki_dir = self.dir.settings.paths.pki_dir();
        Cluster::new(run_dir, node.name.clone(), self.layout()?, TlsPort { url, pki_dir })
    }

    pub(super) fn cluster_if_running(&self) -> anyhow::Result<Option<Cluster>> {
        self.running()?.map(|_| self.cluster()).transpose()
    }

    /// Returns the start of the first CA's fingerprint; `None` on a new machine.
    pub(super) fn cluster_id(&self) -> Option<String> {
        Some(format!("{:.8}", cluster_fingerprint(&self.dir.settings.paths.pki_dir())?))
    }

    pub(super) fn access(&self) -> anyhow::Result<Access> {
        let missing =
            |flag: &str| format!("pass --{flag}, or set the cluster's with `corten config set backup-{flag}`");
        let location = self
            .options
            .backup_repository
            .clone()
            .with_context(|| format!("there is no repository: {}", missing("repository")))?;
        let password = self
            .options
            .backup_password()?
            .with_context(|| format!("there is no password: {}", missing("password-file")))?;
        if let Location::Local(dir) = &location {
            let is_here = self.has_repository_flag || dir.is_dir();
            ensure!(
                is_here,
                "this server does not have {location}: create or mount it, or run this on the server that has it"
            );
            let has_it = |parent: &PathBuf| dir.starts_with(parent);
            if [self.dir.settings.paths.volumes_dir(), self.dir.settings.paths.docker_dir()].iter().any(has_it) {
                bail!("{location} is inside a volume, which would be backed up into itself: choose another repository");
            }
        }
        Ok(Access { location, s3: self.options.s3(), password })
    }

    pub(super) fn open(&self) -> anyhow::Result<Repository> {
        Repository::open(&self.access()?)
    }

    /// Opens the repository for a backup. The cluster's own one is not created a second time: its disk may be unmounted.
    pub(super) fn open_or_create(&self, access: &Access, record: &Record) -> anyhow::Result<Repository> {
        if self.has_repository_flag || record.repository != access.location.to_string() {
            return Repository::open_or_create(access);
        }
        let hint =
            format!("cannot continue the backups that {} wrote (pass --repository to start over)", record.server);
        Repository::open(access).context(hint)
    }
}
