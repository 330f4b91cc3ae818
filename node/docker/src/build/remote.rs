//! Contexts that the daemon fetches: Git repositories, and URLs of an archive or a Dockerfile.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

use corten_base::try_blocking;
use corten_build::Client;
use corten_build::remote::{Repository, download, is_http, without_credentials};

use super::workspaces::{MAX_CONTEXT_BYTES, Workspace, Workspaces};
use crate::error::{Error, Result};

/// The name of a downloaded file that is not an archive, as in BuildKit.
pub(super) const FILE_NAME: &str = "context";

/// The source of a remote context.
pub(super) enum Remote {
    Git(Repository),
    Http(String),
}

/// The files of a remote context.
pub(super) struct Fetched {
    pub(super) workspace: Workspace,
    /// A directory in the workspace.
    pub(super) root: PathBuf,
    /// It has only the file [`FILE_NAME`].
    pub(super) is_file: bool,
}

impl Remote {
    pub(super) fn parse(source: &str) -> Result<Self> {
        // Docker takes this prefix for a repository, even without a scheme and a suffix.
        let source = if source.starts_with("github.com/") {
            let (path, fragment) = source.split_once('#').unwrap_or((source, ""));
            format!("https://{}.git#{fragment}", path.trim_end_matches(".git"))
        } else {
            source.to_owned()
        };
        match Repository::parse(&source)? {
            Some(repository) => Ok(Self::Git(repository)),
            None if is_http(&source) => Ok(Self::Http(source)),
            None => Err(Error::bad_request(format!(
                "the remote build context {} could not be recognized as URL: use http://, https:// or git://",
                without_credentials(&source)
            ))),
        }
    }

    pub(super) async fn fetch(
        self,
        workspaces: &Arc<Workspaces>,
        keeps_git_dir: bool,
        client: &dyn Client,
    ) -> Result<Fetched> {
        let workspace = workspaces.temporary()?;
        let url = match self {
            Self::Http(url) => url,
            Self::Git(mut repository) => {
                repository.keeps_git_dir = keeps_git_dir;
                let (_, root) = Box::pin(repository.check_out(workspace.path(), client)).await?;
                return Ok(Fetched { workspace, root, is_file: false });
            }
        };
        let (path, extracted) = (workspace.path().join(FILE_NAME), workspaces.temporary()?);
        Box::pin(download(&url, path.clone(), MAX_CONTEXT_BYTES)).await?;
        try_blocking(move || {
            let open = || File::open(&path).map_err(Error::io("open the downloaded context"));
            let is_file = !corten_image::decompress(open()?).is_ok_and(corten_image::is_tar);
            let workspace = if is_file { workspace } else { extracted.extract(open()?).map(|()| extracted)? };
            Ok(Fetched { root: workspace.path().to_owned(), workspace, is_file })
        })
        .await
    }
}
