//! The options of the store.

use std::path::Path;

use anyhow::{bail, ensure};
use corten_store::Endpoint;

use super::Options;

impl Options {
    /// Whether the data is in an external etcd.
    #[must_use]
    pub fn uses_external_etcd(&self) -> bool {
        !self.datastore_endpoint.is_empty()
    }

    /// Returns the TLS files that are given, with their options.
    pub fn datastore_files(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let all = [&self.datastore_cafile, &self.datastore_certfile, &self.datastore_keyfile];
        let names = ["datastore-cafile", "datastore-certfile", "datastore-keyfile"];
        names.into_iter().zip(all).filter_map(|(name, path)| Some((name, path.as_deref()?)))
    }

    /// Checks that the store's options fit together.
    pub(super) fn check_datastore(&self) -> anyhow::Result<()> {
        if let Some((name, _)) =
            self.datastore_files().next().filter(|_| !self.datastore_endpoint.iter().any(Endpoint::is_tls))
        {
            bail!("--{name} needs a --datastore-endpoint with https: add one, or `--forget {name}`");
        }
        ensure!(
            self.datastore_certfile.is_some() == self.datastore_keyfile.is_some(),
            "--datastore-certfile and --datastore-keyfile must be given together"
        );
        ensure!(
            self.etcd_listen.is_none() || !self.uses_external_etcd(),
            "--etcd-listen serves the built-in store: with --datastore-endpoint, use that etcd directly"
        );
        Ok(())
    }
}
