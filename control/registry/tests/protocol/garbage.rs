//! Garbage collection.

use std::time::Duration;

use corten_image::ImageStore;
use corten_registry::{Limits, Prune};
use serde_json::json;

use crate::common::{Fixture, digest, eventually, index};

#[tokio::test]
async fn deleting_an_index_frees_all_that_only_it_used() {
    let registry = Fixture::new(Limits { delete_grace: Duration::ZERO, ..Limits::default() });
    let child = registry.push("a", None, &registry.image("a", "child config", "shared").await).await;
    let other = registry.push("a", Some("other"), &registry.image("a", "other config", "shared").await).await;
    let list = registry.push("a", Some("v1"), &index(&[&child, &other])).await;
    let mut signature = registry.image("a", "signature", "being pushed").await;
    signature["subject"] = json!({"digest": list});
    let signature = registry.push("a", None, &signature).await;
    let in_push = format!("a/blobs/{}", digest("being pushed"));
    registry.call("HEAD", &in_push).expect(200).await;
    ImageStore::open(registry.dir()).unwrap().remover().sweep().unwrap();
    assert_eq!(registry.files("blobs").len(), 9);

    registry.call("DELETE", &format!("a/manifests/{list}")).expect(202).await;
    eventually("collection", || registry.files("blobs").len() == 4).await;
    assert!(["other config", "shared", "being pushed"].iter().all(|content| registry.stores(content)));
    for gone in [child, signature] {
        registry.call("GET", &format!("a/manifests/{gone}")).expect(404).await;
    }
    registry.call("DELETE", &format!("a/manifests/{other}")).expect(202).await;
    registry.call("DELETE", &in_push).expect(202).await;
    eventually("removal of the repository", || !registry.dir().join("registry/a").exists()).await;
    assert_eq!(["blobs", "leases", "tmp"].map(|dir| registry.files(dir).len()), [0; 3]);
}

#[tokio::test]
async fn a_deleted_manifest_can_be_pushed_again_at_once() {
    let registry = Fixture::new(Limits { delete_grace: Duration::from_secs(3600), ..Limits::default() });
    let image = registry.image("a", "{}", "layer").await;
    let manifest = registry.push("a", Some("v1"), &image).await;
    registry.call("DELETE", &format!("a/manifests/{manifest}")).expect(202).await;
    registry.push("a", Some("v2"), &image).await;
    assert_eq!(registry.call("GET", "a/tags/list").expect(200).await.json(), json!({"name": "a", "tags": ["v2"]}));
}

#[tokio::test]
async fn blobs_of_an_unfinished_push_expire_even_after_a_restart() {
    let registry = Fixture::new(Limits::default());
    registry.push("a", Some("v1"), &registry.image("a", "{}", "layer").await).await;
    registry.push_blob("a", "before").await;
    let registry = registry.restart(Limits { push_grace: Duration::ZERO, ..Limits::default() });
    eventually("collection after the restart", || !registry.stores("before")).await;
    registry.push_blob("a", "after").await;
    eventually("collection", || !registry.stores("after")).await;
    assert!(registry.stores("{}") && registry.stores("layer"));
    registry.call("GET", "a/manifests/v1").expect(200).await;
}

#[tokio::test]
async fn an_image_that_a_workload_names_outlives_its_index() {
    let registry = Fixture::new(Limits { delete_grace: Duration::ZERO, ..Limits::default() });
    let used = registry.push("a", None, &registry.image("a", "1", "used").await).await;
    let unused = registry.push("a", None, &registry.image("a", "2", "unused").await).await;
    let list = registry.push("a", Some("v1"), &index(&[&used, &unused])).await;
    *registry.named.0.lock() = Some([used.clone()].into());
    registry.call("DELETE", &format!("a/manifests/{list}")).expect(202).await;
    eventually("collection", || !registry.stores("unused")).await;
    registry.call("GET", &format!("a/manifests/{used}")).expect(200).await;
}

#[tokio::test]
async fn prune_removes_only_replaced_images_that_nothing_names() {
    let registry = Fixture::new(Limits::default());
    let mut lists = Vec::new();
    for version in ["old", "pinned", "running", "current"] {
        let child = registry.push("a/app", None, &registry.image("a/app", version, "base").await).await;
        lists.push(registry.push("a/app", Some("latest"), &index(&[&child])).await);
        let mut signature = registry.image("a/app", "{}", &format!("{version} signature")).await;
        signature["subject"] = json!({"digest": lists.last()});
        registry.push("a/app", None, &signature).await;
    }
    registry.push("a/app", None, &registry.image("a/app", "being pushed", "base").await).await;
    let before = registry.files("blobs").len();

    *registry.named.0.lock() = None;
    assert_eq!(registry.prune("a", Prune::default()).await[0].error.as_deref(), Some("storage error: no quorum"));
    *registry.named.0.lock() = Some([lists[1].clone(), digest("running")].into());
    registry.prune("b", Prune::default()).await;
    registry.prune("a-viewer", Prune::default()).await;
    registry.prune("a", Prune { prefix: Some("a/ap".into()), ..Prune::default() }).await;
    registry.prune("a", Prune { older_than: Duration::from_secs(600), ..Prune::default() }).await;
    let planned = registry.prune("a", Prune { dry_run: true, ..Prune::default() }).await;
    assert_eq!(registry.files("blobs").len(), before);

    assert_eq!(registry.prune("a", Prune::default()).await[0].manifests, planned[0].manifests);
    assert!(!registry.stores("old") && !registry.stores("old signature"));
    for kept in ["base", "pinned", "pinned signature", "running", "current", "current signature", "being pushed"] {
        assert!(registry.stores(kept), "{kept}");
    }
}

#[tokio::test]
async fn retention_removes_replaced_images_even_after_a_restart() {
    let registry = Fixture::new(Limits::default());
    for (tag, config) in [(None, "by digest"), (Some("latest"), "old"), (Some("latest"), "new")] {
        registry.push("a", tag, &registry.image("a", config, "base").await).await;
    }
    let registry =
        registry.restart(Limits { retention: Some(Duration::ZERO), push_grace: Duration::ZERO, ..Limits::default() });
    eventually("retention", || !registry.stores("old")).await;
    assert!(["by digest", "new", "base"].iter().all(|content| registry.stores(content)));
}
