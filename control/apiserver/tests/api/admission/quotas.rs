//! The plugins ResourceQuota and LimitRanger.

use super::*;

fn limit_range(item: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "l"}, "spec": {"limits": [item]}})
}

#[tokio::test]
async fn limit_range_applies_defaults_and_constraints() {
    let api = cluster().await;
    let ranges = "/api/v1/namespaces/default/limitranges";
    let item = json!({"type": "Container", "default": {"cpu": "1", "memory": "64Mi"}, "defaultRequest": {"cpu": "500m"},
        "min": {"cpu": "100m"}, "max": {"cpu": "2"}, "maxLimitRequestRatio": {"cpu": "4"}});
    create(&api, ranges, &limit_range(&item)).await;
    let defaulted = create(&api, PODS, &pod("a", json!({}))).await;
    expect![[r#"{"limits":{"cpu":"1","memory":"64Mi"},"requests":{"cpu":"500m","memory":"64Mi"}}"#]]
        .assert_eq(&defaulted["spec"]["containers"][0]["resources"].to_string());
    expect!["LimitRanger plugin set: cpu, memory request for container c; cpu, memory limit for container c"]
        .assert_eq(defaulted["metadata"]["annotations"]["kubernetes.io/limit-ranger"].as_str().unwrap_or_default());
    let explicit = create(&api, PODS, &pod_with_resources("own", json!({"limits": {"cpu": "2"}}))).await;
    assert_eq!(
        explicit["spec"]["containers"][0]["resources"]["requests"]["cpu"], "2",
        "the request defaults to the container's limit before LimitRange defaults apply"
    );
    for (resources, expected) in [
        (
            json!({"requests": {"cpu": "50m"}, "limits": {"cpu": "3"}}),
            expect![[
                r#"403 pods "b" is forbidden: [minimum cpu usage per Container is 100m, but request is 50m, maximum cpu usage per Container is 2, but limit is 3, cpu max limit to request ratio per Container is 4, but provided ratio is 60.000000]"#
            ]],
        ),
        (
            json!({"requests": {"cpu": "100m"}, "limits": {"cpu": "1"}}),
            expect![[
                r#"403 pods "b" is forbidden: cpu max limit to request ratio per Container is 4, but provided ratio is 10.000000"#
            ]],
        ),
    ] {
        assert_rejected(&api, PODS, &pod_with_resources("b", resources), &expected).await;
    }
    api.delete(&format!("{ranges}/l")).await;
    create(
        &api,
        ranges,
        &limit_range(&json!({"type": "PersistentVolumeClaim", "min": {"storage": "1Gi"}, "max": {"storage": "2Gi"}})),
    )
    .await;
    assert_rejected(&api, CLAIMS, &claim("c", "500Mi"), &expect![[r#"403 persistentvolumeclaims "c" is forbidden: minimum storage usage per PersistentVolumeClaim is 1Gi, but request is 500Mi"#]]).await;
    assert_rejected(&api, CLAIMS, &claim("c", "3Gi"), &expect![[r#"403 persistentvolumeclaims "c" is forbidden: maximum storage usage per PersistentVolumeClaim is 2Gi, but request is 3Gi"#]]).await;
    api.delete(&format!("{ranges}/l")).await;
    create(&api, ranges, &limit_range(&json!({"type": "Pod", "max": {"memory": "1Gi"}}))).await;
    assert_rejected(
        &api,
        PODS,
        &pod("b", json!({})),
        &expect![[r#"403 pods "b" is forbidden: maximum memory usage per Pod is 1Gi.  No limit is specified"#]],
    )
    .await;
    let two = json!([
        {"name": "a", "image": "x", "resources": {"limits": {"memory": "600Mi"}}},
        {"name": "b", "image": "x", "resources": {"limits": {"memory": "600Mi"}}},
    ]);
    assert_rejected(
        &api,
        PODS,
        &pod("b", json!({"containers": two})),
        &expect![[r#"403 pods "b" is forbidden: maximum memory usage per Pod is 1Gi, but limit is 1200Mi"#]],
    )
    .await;
}

#[tokio::test]
async fn resource_quota_tracks_usage_and_enforces_limits() {
    let api = cluster().await;
    create(&api, PODS, &pod_with_resources("old", json!({"requests": {"cpu": "1"}}))).await;
    let hard = json!({"pods": "3", "requests.cpu": "2", "count/configmaps": "1", "services.nodeports": "1"});
    let created_quota = create(&api, QUOTAS, &quota("q", json!({"hard": hard}))).await;
    expect![[r#"{"count/configmaps":"0","pods":"1","requests.cpu":"1","services.nodeports":"0"}"#]]
        .assert_eq(&created_quota["status"]["used"].to_string());
    assert_rejected(
        &api,
        PODS,
        &pod("a", json!({})),
        &expect![[r#"403 pods "a" is forbidden: failed quota: q: must specify requests.cpu for: c"#]],
    )
    .await;
    assert_rejected(&api, PODS, &pod_with_resources("a", json!({"requests": {"cpu": "1500m"}})), &expect![[r#"403 pods "a" is forbidden: exceeded quota: q, requested: requests.cpu=1500m, used: requests.cpu=1, limited: requests.cpu=2"#]]).await;
    create(&api, PODS, &pod_with_resources("a", json!({"requests": {"cpu": "1"}}))).await;
    expect![[r#"{"count/configmaps":"0","pods":"2","requests.cpu":"2","services.nodeports":"0"}"#]]
        .assert_eq(&quota_usage(&api, "q").await);
    // Terminated pods count only towards the object count (`count/pods`).
    let status = json!({"status": {"phase": "Succeeded"}}).to_string();
    let path = format!("{PODS}/a/status");
    let (code, response) = api.send(Method::PATCH, &path, "application/merge-patch+json", status).await;
    assert_eq!(code, 200, "{response}");
    expect![[r#"{"count/configmaps":"0","pods":"1","requests.cpu":"1","services.nodeports":"0"}"#]]
        .assert_eq(&quota_usage(&api, "q").await);
    api.delete(&format!("{PODS}/old")).await;
    expect![[r#"{"count/configmaps":"0","pods":"0","requests.cpu":"0","services.nodeports":"0"}"#]]
        .assert_eq(&quota_usage(&api, "q").await);
    let map = |name: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    create(&api, "/api/v1/namespaces/default/configmaps", &map("a")).await;
    assert_rejected(&api, "/api/v1/namespaces/default/configmaps", &map("b"), &expect![[r#"403 configmaps "b" is forbidden: exceeded quota: q, requested: count/configmaps=1, used: count/configmaps=1, limited: count/configmaps=1"#]]).await;
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"}, "spec": {
        "type": "NodePort", "ports": [{"name": "a", "port": 1}, {"name": "b", "port": 2}]}});
    assert_rejected(&api, "/api/v1/namespaces/default/services", &service, &expect![[r#"403 services "s" is forbidden: exceeded quota: q, requested: services.nodeports=2, used: services.nodeports=0, limited: services.nodeports=1"#]]).await;
    let dry = format!("{PODS}?dryRun=All");
    create(&api, &dry, &pod_with_resources("dry", json!({"requests": {"cpu": "1"}}))).await;
    expect![[r#"{"count/configmaps":"1","pods":"0","requests.cpu":"0","services.nodeports":"0"}"#]]
        .assert_eq(&quota_usage(&api, "q").await);
    let raise_limit = json!({"spec": {"hard": {"count/configmaps": "5"}}}).to_string();
    let (code, changed) =
        api.send(Method::PATCH, &format!("{QUOTAS}/q"), "application/merge-patch+json", raise_limit).await;
    assert_eq!((code, &changed["status"]["hard"]["count/configmaps"]), (200, &json!("5")));
    create(&api, "/api/v1/namespaces/default/configmaps", &map("b")).await;
}

#[tokio::test]
async fn quota_status_is_recomputed_after_client_writes() {
    let api = cluster().await;
    create(&api, QUOTAS, &quota("q", json!({"hard": {"pods": "1", "requests.cpu": "1"}}))).await;
    create(&api, PODS, &pod_with_resources("a", json!({"requests": {"cpu": "1"}}))).await;
    let path = format!("{QUOTAS}/q");
    for status in [
        json!({"hard": {"pods": "1", "requests.cpu": "2"}}),
        json!({"hard": {"pods": null}}),
        json!({"hard": {"pods": "1", "requests.cpu": "1"}, "used": null}),
    ] {
        let patch = json!({"status": status}).to_string();
        let content_type = "application/merge-patch+json";
        let (code, response) = api.send(Method::PATCH, &format!("{path}/status"), content_type, patch).await;
        assert_eq!(code, 200, "{response}");
        let (_, quota) = api.get(&path).await;
        assert_eq!(quota["status"]["hard"], quota["spec"]["hard"], "{status}");
        assert_eq!(quota["status"]["used"], json!({"pods": "1", "requests.cpu": "1"}), "{status}");
    }
    let patch = r#"{"status":{"hard":{"requests.cpu":"5"}}}"#;
    let (_, response) = api.send(Method::PATCH, &format!("{path}/status"), "application/merge-patch+json", patch).await;
    assert_eq!(response["status"]["hard"]["requests.cpu"], "5", "the response shows the written status");
}

#[tokio::test]
async fn pod_past_its_grace_period_releases_quota() {
    let api = cluster().await;
    create(&api, QUOTAS, &quota("q", json!({"hard": {"pods": "1", "count/pods": "2"}}))).await;
    let mut with_finalizer = pod("held", json!({"nodeName": "lost"}));
    with_finalizer["metadata"]["finalizers"] = json!(["example.com/a"]);
    create(&api, PODS, &with_finalizer).await;
    assert_eq!(api.delete(&format!("{PODS}/held")).await.0, 200);
    assert_rejected(
        &api,
        PODS,
        &pod("next", json!({})),
        &expect![[
            r#"403 pods "next" is forbidden: exceeded quota: q, requested: pods=1, used: pods=1, limited: pods=1"#
        ]],
    )
    .await;
    assert_eq!(api.delete(&format!("{PODS}/held?gracePeriodSeconds=0")).await.0, 200);
    create(&api, PODS, &pod("next", json!({}))).await;
    assert_rejected(
        &api,
        PODS,
        &pod("more", json!({})),
        &expect![[
            r#"403 pods "more" is forbidden: exceeded quota: q, requested: count/pods=1,pods=1, used: count/pods=2,pods=1, limited: count/pods=2,pods=1"#
        ]],
    )
    .await;
}

#[tokio::test]
async fn scoped_quotas_count_only_matching_pods() {
    let api = cluster().await;
    let selector = json!({"matchExpressions": [{"scopeName": "PriorityClass", "operator": "In", "values": ["system-node-critical"]}]});
    create(&api, QUOTAS, &quota("critical", json!({"hard": {"pods": "1"}, "scopeSelector": selector}))).await;
    create(&api, QUOTAS, &quota("effort", json!({"hard": {"pods": "2"}, "scopes": ["BestEffort"]}))).await;
    let critical = |name: &str| pod(name, json!({"priorityClassName": "system-node-critical"}));
    create(&api, PODS, &critical("a")).await;
    assert_rejected(
        &api,
        PODS,
        &critical("b"),
        &expect![[
            r#"403 pods "b" is forbidden: exceeded quota: critical, requested: pods=1, used: pods=1, limited: pods=1"#
        ]],
    )
    .await;
    create(&api, PODS, &pod("c", json!({}))).await;
    assert_rejected(
        &api,
        PODS,
        &pod("d", json!({})),
        &expect![[
            r#"403 pods "d" is forbidden: exceeded quota: effort, requested: pods=1, used: pods=2, limited: pods=2"#
        ]],
    )
    .await;
    create(&api, PODS, &pod_with_resources("e", json!({"requests": {"cpu": "1"}}))).await;
    let patch = json!({"spec": {"scopeSelector": null}}).to_string();
    let (code, _) = api.send(Method::PATCH, &format!("{QUOTAS}/critical"), "application/merge-patch+json", patch).await;
    assert_eq!((code, &*quota_usage(&api, "critical").await), (200, r#"{"pods":"3"}"#), "a new selector is recounted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_creates_never_exceed_quota() {
    let api = std::sync::Arc::new(cluster().await);
    create(&api, QUOTAS, &quota("q", json!({"hard": {"count/configmaps": "20"}}))).await;
    let tasks: Vec<_> = (0..40)
        .map(|index| {
            let api = std::sync::Arc::clone(&api);
            let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("m{index}")}});
            tokio::spawn(async move { api.post("/api/v1/namespaces/default/configmaps", &map).await.0 })
        })
        .collect();
    let mut codes = Vec::new();
    for task in tasks {
        codes.push(task.await.expect("a task"));
    }
    let count = |expected: u16| codes.iter().filter(|code| **code == expected).count();
    assert_eq!((count(201), count(403)), (20, 20), "{codes:?}");
    assert_eq!(quota_usage(&api, "q").await, r#"{"count/configmaps":"20"}"#);
}

#[tokio::test]
async fn the_image_of_a_deleted_claim_counts_while_it_has_snapshots() {
    let api = cluster().await;
    let (_, raise) = cluster_version::raise(&api.store.snapshot(), cluster_version::VOLUME_IMAGES);
    api.store.transact(Txn { compare: Vec::new(), then: vec![raise] }).await.unwrap();
    let report = |report: &str| json!({"name": "v", "annotations": {"corten.dev/volume-report": report}});
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": report(r#"{"snapshots": {"s": {"created": 1}}}"#), "spec": {
        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"}, "persistentVolumeReclaimPolicy": "Delete",
        "csi": {"driver": "local-volume.corten.dev", "volumeHandle": "v"}, "claimRef": {"namespace": "default", "name": "a", "uid": "1"},
    }});
    create(&api, "/api/v1/persistentvolumes", &volume).await;
    create(&api, QUOTAS, &quota("q", json!({"hard": {"requests.storage": "3Gi"}}))).await;
    assert_rejected(&api, CLAIMS, &claim("a", "2Gi"), &expect![[r#"403 persistentvolumeclaims "a" is forbidden: exceeded quota: q, requested: requests.storage=2Gi, used: requests.storage=2Gi, limited: requests.storage=3Gi; deleted claims hold requests.storage=2Gi until their VolumeSnapshots are deleted"#]]).await;
    let patch = json!({"metadata": report("{}")}).to_string();
    api.send(Method::PATCH, "/api/v1/persistentvolumes/v", "application/merge-patch+json", patch).await;
    create(&api, CLAIMS, &claim("a", "2Gi")).await;
}

#[tokio::test]
async fn a_pod_is_resized_within_its_limits() {
    let api = cluster().await;
    create(&api, PODS, &pod_with_resources("p", json!({"requests": {"cpu": "1"}, "limits": {"cpu": "1"}}))).await;
    let item = json!({"type": "Container", "max": {"cpu": "2"}});
    create(&api, "/api/v1/namespaces/default/limitranges", &limit_range(&item)).await;
    let size = |cpu: &str| {
        let resources = json!({"requests": {"cpu": cpu}, "limits": {"cpu": cpu}});
        json!({"metadata": {"labels": {"sneaked": "in"}}, "spec": {"containers": [{"name": "c", "resources": resources}]}})
    };
    let path = format!("{PODS}/p/resize");
    expect![[r#"403 pods "p" is forbidden: maximum cpu usage per Container is 2, but limit is 3"#]]
        .assert_eq(&strategic_patch(&api, &path, size("3")).await);
    expect!["200 "].assert_eq(&strategic_patch(&api, &path, size("2")).await);
    let (_, pod) = api.get(&format!("{PODS}/p")).await;
    assert_eq!(pod["spec"]["containers"][0]["resources"]["limits"]["cpu"], "2", "{pod}");
    assert_eq!(pod["metadata"].get("labels"), None, "only the resources change: {pod}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn new_quota_counts_concurrent_writes() {
    let api = std::sync::Arc::new(Api::new().await);
    let (maps, quotas) = ("/api/v1/namespaces/default/configmaps", "/api/v1/namespaces/default/resourcequotas");
    for round in 0..10 {
        let writers = (0..8).map(|writer| {
            let api = std::sync::Arc::clone(&api);
            tokio::spawn(async move {
                for number in 0..5 {
                    let map = json!({"metadata": {"name": format!("m-{round}-{writer}-{number}")}});
                    assert_eq!(api.post(maps, &map).await.0, 201);
                    let path = format!("{maps}/m-{round}-{writer}-{number}");
                    if number % 2 == 0 {
                        assert_eq!(api.delete(&path).await.0, 200);
                    }
                }
            })
        });
        let writers: Vec<_> = writers.collect();
        tokio::task::yield_now().await;
        let name = format!("q-{round}");
        let quota = json!({"metadata": {"name": name}, "spec": {"hard": {"configmaps": "1000"}}});
        assert_eq!(api.post(quotas, &quota).await.0, 201);
        for writer in writers {
            writer.await.expect("writer task");
        }
        let actual = api.get(maps).await.1["items"].as_array().map_or(0, Vec::len);
        let used = api.get(&format!("{quotas}/{name}")).await.1["status"]["used"]["configmaps"].clone();
        assert_eq!(used, actual.to_string(), "round {round}");
        api.delete(&format!("{quotas}/{name}")).await;
    }
}

#[tokio::test]
async fn a_later_limit_range_does_not_block_the_deletion_of_a_claim() {
    let api = cluster().await;
    create(&api, CLAIMS, &claim("a", "2Gi")).await;
    let item = json!({"type": "PersistentVolumeClaim", "max": {"storage": "1Gi"}});
    create(&api, "/api/v1/namespaces/default/limitranges", &limit_range(&item)).await;
    let (path, release) = (format!("{CLAIMS}/a"), json!({"metadata": {"finalizers": null}}));
    assert!(strategic_patch(&api, &path, release.clone()).await.starts_with("403"));
    api.delete(&path).await;
    expect!["200 "].assert_eq(&strategic_patch(&api, &path, release).await);
    assert_eq!(api.get(&path).await.0, 404);
}

#[tokio::test]
async fn a_claim_counts_in_both_attributes_classes_until_it_is_modified() {
    let api = cluster().await;
    for class in ["slow", "fast"] {
        let scope = json!({"scopeName": "VolumeAttributesClass", "operator": "In", "values": [class]});
        let spec = json!({"hard": {"persistentvolumeclaims": "1"}, "scopeSelector": {"matchExpressions": [scope]}});
        create(&api, QUOTAS, &quota(class, spec)).await;
    }
    let mut claim = claim("a", "1Gi");
    claim["spec"]["volumeAttributesClassName"] = "slow".into();
    create(&api, CLAIMS, &claim).await;
    for (subresource, patch, expected) in [
        ("/status", json!({"status": {"phase": "Bound", "currentVolumeAttributesClassName": "slow"}}), [1, 0]),
        ("", json!({"spec": {"volumeAttributesClassName": "fast"}}), [1, 1]),
        ("/status", json!({"status": {"currentVolumeAttributesClassName": "fast"}}), [0, 1]),
    ] {
        expect!["200 "].assert_eq(&strategic_patch(&api, &format!("{CLAIMS}/a{subresource}"), patch).await);
        let expected = expected.map(|count| format!(r#"{{"persistentvolumeclaims":"{count}"}}"#));
        assert_eq!([quota_usage(&api, "slow").await, quota_usage(&api, "fast").await], expected);
    }
}

#[tokio::test]
async fn a_quota_counts_what_a_resized_container_holds() {
    let api = cluster().await;
    create(&api, QUOTAS, &quota("q", json!({"hard": {"cpu": "3"}}))).await;
    create(&api, PODS, &pod_with_resources("p", json!({"requests": {"cpu": "2"}}))).await;
    let container = |cpu: &str| json!([{"name": "c", "resources": {"requests": {"cpu": cpu}}}]);
    let resize = |cpu| ("resize", json!({"spec": {"containers": container(cpu)}}));
    let report = |cpu| ("status", json!({"status": {"containerStatuses": container(cpu)}}));
    let condition = json!({"type": "PodResizePending", "status": "True", "reason": "Infeasible"});
    for ((subresource, patch), used) in [
        (report("2"), "2"),
        (resize("1"), "2"),
        (report("1"), "1"),
        (resize("3"), "3"),
        (("status", json!({"status": {"conditions": [condition]}})), "1"),
        // A status is never refused.
        (report("4"), "4"),
    ] {
        expect!["200 "].assert_eq(&strategic_patch(&api, &format!("{PODS}/p/{subresource}"), patch).await);
        assert_eq!(quota_usage(&api, "q").await, json!({"cpu": used}).to_string());
    }
}

#[tokio::test]
async fn pod_level_resources_exempt_containers_from_the_requirements_of_a_quota() {
    let api = cluster().await;
    create(&api, QUOTAS, &quota("q", json!({"hard": {"limits.cpu": "1", "requests.memory": "1Gi"}}))).await;
    assert_eq!(api.post(PODS, &pod("p", json!({}))).await.0, 403);
    create(&api, PODS, &pod("p", json!({"resources": {"limits": {"cpu": "1"}}}))).await;
}
