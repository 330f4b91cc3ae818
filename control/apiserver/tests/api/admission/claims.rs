//! The plugins that default and check claims.

use super::*;

#[tokio::test]
async fn a_claim_can_wait_for_an_import_only_if_every_server_knows_how() {
    let api = cluster().await;
    let mut waiting = claim("a", "1Gi");
    waiting["metadata"]["annotations"] = json!({"corten.dev/await-import": "true"});
    assert_rejected(&api, CLAIMS, &waiting, &expect![[r#"403 persistentvolumeclaims "a" is forbidden: the annotation corten.dev/await-import needs the upgrade of all servers to be finalized"#]]).await;
    let (_, raise) = cluster_version::raise(&api.store.snapshot(), cluster_version::AWAIT_IMPORT);
    api.store.transact(Txn { compare: Vec::new(), then: vec![raise] }).await.unwrap();
    create(&api, CLAIMS, &waiting).await;
}

#[tokio::test]
async fn pvcs_get_default_class_and_expand_only_if_allowed() {
    let api = cluster().await;
    let class = |name: &str, expandable: bool| {
        json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "example.com/d", "allowVolumeExpansion": expandable,
            "metadata": {"name": name, "annotations": {"storageclass.kubernetes.io/is-default-class": expandable.to_string()}}})
    };
    for (name, expandable) in [("fixed", false), ("growing", true)] {
        create(&api, "/apis/storage.k8s.io/v1/storageclasses", &class(name, expandable)).await;
    }
    let defaulted = create(&api, CLAIMS, &claim("a", "1Gi")).await;
    assert_eq!(defaulted["spec"]["storageClassName"], "growing");
    assert_eq!(defaulted["metadata"]["finalizers"], json!(["kubernetes.io/pvc-protection"]));
    let mut fixed = claim("b", "1Gi");
    fixed["spec"]["storageClassName"] = "fixed".into();
    create(&api, CLAIMS, &fixed).await;
    let hard = json!({"requests.storage": "5Gi", "growing.storageclass.storage.k8s.io/requests.storage": "2Gi"});
    create(&api, QUOTAS, &quota("q", json!({"hard": hard}))).await;
    let patch = async |name: &str, subresource: &str, body: Value| {
        let path = format!("{CLAIMS}/{name}{subresource}");
        let (code, response) = api.send(Method::PATCH, &path, "application/merge-patch+json", body.to_string()).await;
        format!("{code} {}", response["message"].as_str().unwrap_or_default())
    };
    let size = |size: &str| json!({"spec": {"resources": {"requests": {"storage": size}}}});
    for name in ["a", "b"] {
        patch(name, "", json!({"spec": {"volumeName": "v"}})).await;
        patch(name, "/status", json!({"status": {"phase": "Bound", "capacity": {"storage": "1Gi"}}})).await;
    }
    expect![[r#"403 persistentvolumeclaims "b" is forbidden: only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize"#]].assert_eq(&patch("b", "", size("2Gi")).await);
    expect![[r#"403 persistentvolumeclaims "a" is forbidden: exceeded quota: q, requested: growing.storageclass.storage.k8s.io/requests.storage=2Gi, used: growing.storageclass.storage.k8s.io/requests.storage=1Gi, limited: growing.storageclass.storage.k8s.io/requests.storage=2Gi"#]].assert_eq(&patch("a", "", size("3Gi")).await);
    expect!["200 "].assert_eq(&patch("a", "", size("2Gi")).await);
    expect![[r#"{"growing.storageclass.storage.k8s.io/requests.storage":"2Gi","requests.storage":"3Gi"}"#]]
        .assert_eq(&quota_usage(&api, "q").await);
}

#[tokio::test]
async fn a_claim_with_its_class_in_the_legacy_annotation_can_be_expanded() {
    let api = cluster().await;
    let class = json!({"metadata": {"name": "growing"}, "provisioner": "example.com/a", "allowVolumeExpansion": true});
    create(&api, "/apis/storage.k8s.io/v1/storageclasses", &class).await;
    let mut claim = claim("a", "1Gi");
    claim["metadata"]["annotations"] = json!({"volume.beta.kubernetes.io/storage-class": "growing"});
    create(&api, CLAIMS, &claim).await;
    strategic_patch(&api, &format!("{CLAIMS}/a/status"), json!({"status": {"phase": "Bound"}})).await;
    let patch = json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}});
    expect!["200 "].assert_eq(&strategic_patch(&api, &format!("{CLAIMS}/a"), patch).await);
}
