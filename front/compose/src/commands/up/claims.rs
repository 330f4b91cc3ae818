//! Fits a project's claims to the existing ones, whose class is fixed and whose size only grows.

use corten_api::local_volume::bytes;
use serde_json::Value;

use crate::cluster::{Cluster, Kind};
use crate::json::{name, text};
use crate::translate::{Manifests, STORAGE_KEY};

/// Returns a message for each claim that cannot become what its file asks for.
pub(in crate::commands) async fn align(cluster: &Cluster, manifests: &mut Manifests) -> anyhow::Result<Vec<String>> {
    let mut claims = manifests.shared.iter_mut().filter(|object| Kind::of(object) == Kind::Claim).peekable();
    if claims.peek().is_none() {
        return Ok(Vec::new());
    }
    let existing = cluster.list(&[Kind::Claim]).await?;
    let fit_existing = |claim: &mut Value| {
        let live = existing.iter().find(|live| name(live) == name(claim))?;
        fit(claim, live, &cluster.namespace)
    };
    Ok(claims.filter_map(fit_existing).collect())
}

fn fit(claim: &mut Value, live: &Value, namespace: &str) -> Option<String> {
    let size = |amounts: &Value| bytes(text(&amounts["storage"]));
    let spec = &mut claim["spec"];
    let claim = name(live);
    let wanted = size(&spec["resources"]["requests"]);
    let is_bound = live["status"]["phase"] == "Bound";
    let is_stuck =
        !is_bound && spec["storageClassName"].is_string() && wanted != size(&live["spec"]["resources"]["requests"]);
    // A request that could not be met may be lowered again.
    if !is_bound || wanted <= size(&live["status"]["capacity"]) {
        spec["resources"] = live["spec"]["resources"].clone();
    }
    let class = live["spec"]["storageClassName"].as_str()?;
    let wanted = std::mem::replace(&mut spec["storageClassName"], class.into());
    let other_class = wanted.as_str().filter(|wanted| *wanted != class);
    if is_stuck || (!is_bound && other_class.is_some()) {
        return Some(format!(
            "the volume {claim} is still waiting for other storage than {STORAGE_KEY} asks for: run `down`, and \
             `kubectl delete pvc {claim} -n {namespace}`"
        ));
    }
    other_class.map(|wanted| {
        format!(
            "the volume {claim} has the class {class}, but {STORAGE_KEY} asks for {wanted}: convert it with \
             `corten volume move {namespace}/{claim} --class {wanted}` on a server"
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_claim_keeps_its_class_and_never_shrinks() {
        let spec = |class: Option<&str>, size: &str| json!({"storageClassName": class, "resources": {"requests": {"storage": size}}});
        let status = json!({"phase": "Bound", "capacity": {"storage": "2Gi"}});
        let live = |size| json!({"metadata": {"name": "db"}, "spec": spec(Some("a"), size), "status": status});
        for (class, size, requested, expected, differs) in [
            (None, "1Gi", "2Gi", "2Gi", false),
            (Some("a"), "3Gi", "2Gi", "3Gi", false),
            (Some("a"), "3Gi", "9Ti", "3Gi", false),
            (Some("b"), "2Gi", "2Gi", "2Gi", true),
        ] {
            let mut claim = json!({"spec": spec(class, size)});
            let message = fit(&mut claim, &live(requested), "p");
            assert_eq!(claim["spec"], spec(Some("a"), expected));
            assert_eq!(message.is_some_and(|text| text.contains("move p/db --class b")), differs);
        }
        let mut pending = live("9Ti");
        pending["status"] = json!({"phase": "Pending"});
        let message = |size| fit(&mut json!({"spec": spec(Some("a"), size)}), &pending, "p").unwrap_or_default();
        assert!(message("9Ti").is_empty() && message("1Gi").contains("delete pvc db -n p"));
    }
}
