//! Gives a built-in volume and its claim another storage class.

use std::path::Path;

use anyhow::{Context, ensure};
use corten_api::local_volume::{self, CONVERTED_ANNOTATION, DRIVER, SUPPORT_ANNOTATION, Support};
use corten_api::replication::{self, SUPPORTED};
use corten_api::well_known::{LOCAL_PATH, LOCAL_PATH_STATE_ANNOTATION, PROVISIONED_BY_ANNOTATION};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::json::{self, annotation, name, text};
use crate::views::{Claim, Csi, StorageClass, Volume};
use crate::workloads;

/// The class that volumes are converted to.
pub(crate) struct Class {
    pub(crate) name: String,
    pub(crate) reclaim_policy: String,
    /// Set if its volumes are images.
    csi: Option<Value>,
}

impl Class {
    pub(crate) fn find(cluster: &Cluster, wanted: &str) -> anyhow::Result<Self> {
        let classes = cluster.list("/apis/storage.k8s.io/v1/storageclasses")?;
        let class = classes.iter().find(|class| name(class) == wanted);
        let class = class.with_context(|| format!("there is no class {wanted:?}: see `kubectl get storageclass`"))?;
        let provisioner = StorageClass(class).provisioner();
        ensure!([DRIVER, LOCAL_PATH].contains(&provisioner), "the class {wanted} has no built-in provisioner");
        let parameters = StorageClass(class).parameters().into_iter().flatten();
        let parameters = parameters.map(|(key, value)| (key.clone(), text(value).to_owned())).collect();
        let csi = (provisioner == DRIVER).then(|| corten_api::volume_class::csi_source("", &parameters));
        let reclaim_policy = StorageClass(class).reclaim_policy().to_owned();
        Ok(Self { name: wanted.to_owned(), reclaim_policy, csi: csi.transpose().map_err(anyhow::Error::msg)? })
    }

    /// Returns the class that a volume has.
    pub(crate) fn of(volume: &Value) -> Self {
        let csi = Volume(volume).csi().map(|csi| csi.0.clone());
        let reclaim_policy = Volume(volume).reclaim_policy().to_owned();
        Self { name: Volume(volume).class().unwrap_or_default().to_owned(), reclaim_policy, csi }
    }

    /// Changes a volume whose data is on `node`.
    pub(crate) fn convert_volume(&self, volume: &mut Value, node: &Value) {
        if Volume(volume).class() == Some(&self.name) {
            return;
        }
        let own_name = name(volume).to_owned();
        json::remove(volume, "/spec", &["csi", "local"]);
        json::forget_image(volume);
        let provisioner = match &self.csi {
            Some(csi) => {
                volume["spec"]["csi"] = csi.clone();
                volume["spec"]["csi"]["volumeHandle"] = json!(own_name);
                DRIVER
            }
            None => {
                volume["spec"]["local"] = json!({"path": Path::new(annotation(node, LOCAL_PATH)).join(own_name)});
                LOCAL_PATH
            }
        };
        json::set_annotation(volume, PROVISIONED_BY_ANNOTATION, provisioner);
        json::set_annotation(volume, LOCAL_PATH_STATE_ANNOTATION, "created");
        self.convert_claim(volume);
    }

    /// Changes the claim of a volume, which the API server allows once that has changed.
    pub(crate) fn convert_claim_of(&self, cluster: &Cluster, volume: &Value) -> anyhow::Result<()> {
        let claim = workloads::claim_of(cluster, volume)?.filter(|claim| Claim(claim).class() != Some(&self.name));
        let converted = claim.map(|claim| cluster.update(&claim, |claim| self.convert_claim(claim))).transpose();
        converted.map(drop).context("a claim still names its previous class: run this command again")
    }

    fn convert_claim(&self, claim: &mut Value) {
        Claim::set_class(claim, Some(&self.name));
        json::set_annotation(claim, CONVERTED_ANNOTATION, &*self.name);
    }
}

/// Fails if a node cannot create images.
pub(crate) fn check_support(node: &Value) -> anyhow::Result<()> {
    let why = match serde_json::from_str(annotation(node, SUPPORT_ANNOTATION)) {
        Ok(Support::Available(_)) => return Ok(()),
        Ok(Support::Unsupported(why)) => why,
        Err(_) => "upgrade corten on it".to_owned(),
    };
    anyhow::bail!("{} cannot have volumes of the class {}: {why}", name(node), local_volume::CLASS)
}

/// Fails if a volume is replicated, and the node cannot have its first copy.
pub(crate) fn check_replication(volume: &Value, node: &Value) -> anyhow::Result<()> {
    let replicas = Volume(volume).csi().and_then(Csi::replicas);
    let support = annotation(node, replication::SUPPORT_ANNOTATION);
    ensure!(
        replication::is_requested(replicas) != Ok(true) || support == SUPPORTED,
        "{} cannot have replicated volumes: {support}",
        name(node)
    );
    Ok(())
}
