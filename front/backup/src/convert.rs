//! Gives a built-in volume and its claim another storage class.

use std::path::Path;

use anyhow::{Context, ensure};
use corten_api::local_volume::{self, CONVERTED_ANNOTATION, DRIVER, RESERVE_PARAMETER, SUPPORT_ANNOTATION, Support};
use corten_api::well_known::{LOCAL_PATH, LOCAL_PATH_STATE_ANNOTATION, PROVISIONED_BY_ANNOTATION};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::json::{self, annotation, name, text};

/// The class that volumes are converted to.
pub(crate) struct Class {
    pub(crate) name: String,
    /// Set if its volumes are images.
    reserve_percent: Option<u64>,
}

impl Class {
    pub(crate) fn find(cluster: &Cluster, wanted: &str) -> anyhow::Result<Self> {
        let classes = cluster.list("/apis/storage.k8s.io/v1/storageclasses")?;
        let class = classes.iter().find(|class| name(class) == wanted);
        let class = class.with_context(|| format!("there is no class {wanted:?}: see `kubectl get storageclass`"))?;
        let provisioner = text(&class["provisioner"]);
        ensure!([DRIVER, LOCAL_PATH].contains(&provisioner), "the class {wanted} has no built-in provisioner");
        let reserve = local_volume::reserve_percent(class["parameters"][RESERVE_PARAMETER].as_str());
        let reserve_percent = (provisioner == DRIVER).then_some(reserve).transpose().map_err(anyhow::Error::msg)?;
        Ok(Self { name: wanted.to_owned(), reserve_percent })
    }

    /// Changes a volume whose data is on `node`.
    pub(crate) fn convert_volume(&self, volume: &mut Value, node: &Value) {
        if volume["spec"]["storageClassName"] == self.name {
            return;
        }
        let own_name = name(volume).to_owned();
        json::remove(volume, "/spec", &["csi", "local"]);
        json::forget_image(volume);
        let provisioner = match self.reserve_percent {
            Some(reserve) => {
                volume["spec"]["csi"] = local_volume::csi_source(&own_name, reserve);
                DRIVER
            }
            None => {
                volume["spec"]["local"] = json!({"path": Path::new(annotation(node, LOCAL_PATH)).join(own_name)});
                LOCAL_PATH
            }
        };
        volume["metadata"]["annotations"][PROVISIONED_BY_ANNOTATION] = json!(provisioner);
        volume["metadata"]["annotations"][LOCAL_PATH_STATE_ANNOTATION] = json!("created");
        self.convert_claim(volume);
    }

    /// Changes a claim, which the API server allows once its volume has changed.
    pub(crate) fn convert_claim(&self, claim: &mut Value) {
        claim["spec"]["storageClassName"] = json!(self.name);
        claim["metadata"]["annotations"][CONVERTED_ANNOTATION] = json!(self.name);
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
