//! Garbage collection.

use std::time::Duration;

use corten_image::ImageStore;
use corten_registry::Limits;
use serde_json::json;

use crate::common::{Fixture, digest, eventually, index, limits};

#[tokio::test]
async fn deleting_an_index_frees_all_that_only_it_used() {
    let registry = Fixture::new(Limits { delete_grace: Duration::ZERO, ..limits() });
    let child = registry.push("a", None, &registry.image("a", "child config", "shared").await).await;
    let other = registry.push("a", Some("other"), &registry.image("a", "other config", "shared").await).await;
    let list = registry.push("a", Some("v1"), &index(&[&child, &other])).await;
    let mut signature = registry.image("a", "signature", "being pushed").await;
    signature["subject"] = json!({"digest": list});
    let signature = registry.push("a", None, &signature).await;
    let in_push = format!("a/blobs/{}", digest("being pushed"));
    registry.call("HEAD", &in_push).expect(200).await;
    ImageStore::open(registry.dir()).unwrap().sweep().unwrap();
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
    let registry = Fixture::new(Limits { delete_grace: Duration::from_secs(3600), ..limits() });
    let image = registry.image("a", "{}", "layer").await;
    let manifest = registry.push("a", Some("v1"), &image).await;
    registry.call("DELETE", &format!("a/manifests/{manifest}")).expect(202).await;
    registry.push("a", Some("v2"), &image).await;
    assert_eq!(registry.call("GET", "a/tags/list").expect(200).await.json(), json!({"name": "a", "tags": ["v2"]}));
}

#[tokio::test]
async fn blobs_of_an_unfinished_push_expire_even_after_a_restart() {
    let registry = Fixture::new(limits());
    registry.push("a", Some("v1"), &registry.image("a", "{}", "layer").await).await;
    registry.push_blob("a", "before").await;
    let registry = registry.restart(Limits { push_grace: Duration::ZERO, ..limits() });
    eventually("collection after the restart", || !registry.stores("before")).await;
    registry.push_blob("a", "after").await;
    eventually("collection", || !registry.stores("after")).await;
    assert!(registry.stores("{}") && registry.stores("layer"));
    registry.call("GET", "a/manifests/v1").expect(200).await;
}
