//! Finds and loads kubeconfigs as kubectl does.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use kube::Config;
use kube::config::{Cluster, KubeConfigOptions, Kubeconfig};

/// Reads the file of `--kubeconfig`, or else the default ones.
pub fn read(given: Option<&Path>) -> Result<Kubeconfig> {
    if let Some(file) = given {
        return Kubeconfig::read_from(file).context("cannot read --kubeconfig");
    }
    let merged =
        default_paths()?.iter().try_fold(Kubeconfig::default(), |all, path| all.merge(Kubeconfig::read_from(path)?));
    merged.context("cannot read KUBECONFIG or ~/.kube/config")
}

/// Returns the settings of a context, for a [`Connector`](crate::transport::Connector).
pub async fn config(kubeconfig: Kubeconfig, context: Option<String>) -> Result<Config> {
    let proxy = cluster(&kubeconfig, context.as_deref()).map(proxy_url).transpose()?.flatten();
    let options = KubeConfigOptions { context, ..KubeConfigOptions::default() };
    let mut config = Config::from_custom_kubeconfig(kubeconfig, &options).await?;
    // kube defaults to HTTPS_PROXY, whatever NO_PROXY says.
    config.proxy_url = proxy;
    Ok(config)
}

/// Returns the cluster of a context, by default the current one.
pub(crate) fn cluster<'a>(kubeconfig: &'a Kubeconfig, context: Option<&str>) -> Option<&'a Cluster> {
    let name = context.or(kubeconfig.current_context.as_deref())?;
    let context = kubeconfig.contexts.iter().find(|context| context.name == name)?.context.as_ref()?;
    kubeconfig.clusters.iter().find(|cluster| cluster.name == context.cluster)?.cluster.as_ref()
}

pub(crate) fn proxy_url(cluster: &Cluster) -> Result<Option<http::Uri>> {
    let text = cluster.proxy_url.as_deref().filter(|text| !text.is_empty());
    text.map(str::parse).transpose().context(crate::transport::INVALID_PROXY_URL)
}

/// Returns the paths in `KUBECONFIG`.
pub(crate) fn listed_paths() -> Vec<PathBuf> {
    let list = std::env::var_os("KUBECONFIG").unwrap_or_default();
    std::env::split_paths(&list).filter(|path| !path.as_os_str().is_empty()).collect()
}

/// Returns the existing files of `KUBECONFIG`, or `~/.kube/config` if it is not set.
pub(crate) fn default_paths() -> Result<Vec<PathBuf>> {
    let listed = listed_paths();
    if listed.is_empty() {
        let home = std::env::home_dir().context("there is no home directory: name the file with --kubeconfig")?;
        return Ok(vec![home.join(".kube").join("config")]);
    }
    // A file in an unreadable directory is an error, because skipping it could select another cluster.
    let found: Vec<_> = listed.iter().filter(|path| path.try_exists().unwrap_or(true)).cloned().collect();
    ensure!(
        !found.is_empty(),
        "cannot read KUBECONFIG: none of its files exists: {}",
        std::env::join_paths(listed)?.display()
    );
    Ok(found)
}
