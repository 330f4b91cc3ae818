//! Exports, and the manifests and reports that they become.

use expect_test::expect;
use serde_json::{Value, json};

use super::{Arguments, document, parse, plan};

/// Each line is an object: `KIND NAME` and the rest as YAML, which may add to `metadata` as `meta`.
fn migrate(lines: &[&str], arguments: &Arguments) -> (Vec<Value>, String) {
    let object = |line: &&str| {
        let [kind, name, rest] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let (mut object, _) = corten_api::codec::yaml(format!("{{{rest}}}").as_bytes()).unwrap();
        let meta = object.as_object_mut().unwrap().shift_remove("meta").unwrap_or_else(|| json!({}));
        let mut metadata = json!({"name": name, "namespace": "default", "uid": name, "resourceVersion": "7"});
        metadata.as_object_mut().unwrap().extend(meta.as_object().unwrap().clone());
        (object["apiVersion"], object["kind"], object["metadata"]) = (json!("v1"), json!(kind), metadata);
        object
    };
    let (manifests, notes) = plan::plan(&Vec::from_iter(lines.iter().map(object)), arguments);
    (manifests, notes.to_string())
}

const CLAIM: &str = "PersistentVolumeClaim data-db-0 meta: {finalizers: [kubernetes.io/pvc-protection], annotations: \
    {pv.kubernetes.io/bind-completed: 'yes', volume.kubernetes.io/selected-node: gke-1, \
    volume.kubernetes.io/storage-provisioner: pd.csi.storage.gke.io}}, spec: {storageClassName: gp3, volumeName: pvc-1}";
const DATABASE: &str =
    "StatefulSet db spec: {volumeClaimTemplates: [{metadata: {name: data}, spec: {storageClassName: gp3}}]}";

#[test]
fn an_application_loses_what_its_old_cluster_gave_it() {
    let (manifests, report) = migrate(
        &[
            "Deployment web spec: {template: {spec: {nodeSelector: {cloud.google.com/gke-nodepool: a, kubernetes.io/os: linux, disk: ssd}}}}, status: {}",
            "ReplicaSet web-1 meta: {ownerReferences: [{controller: true, uid: web}]}",
            "Service web meta: {finalizers: [gke.networking.io/l4-netlb-v1], annotations: {cloud.google.com/neg: '{}'}}, \
             spec: {type: LoadBalancer, clusterIP: 10.4.0.9, ipFamilies: [IPv4], ports: [{port: 80, nodePort: 31000}]}",
            "Service kubernetes spec: {}",
            "Ingress web meta: {annotations: {kubernetes.io/ingress.class: gce}}, spec: {}",
            "Job seed spec: {suspend: true, selector: {matchLabels: {controller-uid: a}}, template: {metadata: {labels: {controller-uid: a}}}}",
            "Job done status: {conditions: [{type: Complete, status: 'True'}]}",
            "Secret ci type: kubernetes.io/service-account-token, data: {token: YQ==}",
            "Secret ci-token-x7k2p type: kubernetes.io/service-account-token, meta: {annotations: {kubernetes.io/service-account.name: ci}}",
            "ServiceAccount ci secrets: [{name: ci-token-x7k2p}], meta: {annotations: {eks.amazonaws.com/role-arn: a}}",
            DATABASE,
            CLAIM,
            CLAIM,
        ],
        &Arguments::default(),
    );
    expect![[r#"
        {"spec":{},"apiVersion":"v1","kind":"PersistentVolumeClaim","metadata":{"name":"data-db-0","namespace":"default","annotations":{"corten.dev/await-import":"true"}}}
        {"secrets":[],"apiVersion":"v1","kind":"ServiceAccount","metadata":{"name":"ci","namespace":"default","annotations":{"eks.amazonaws.com/role-arn":"a"}}}
        {"type":"kubernetes.io/service-account-token","apiVersion":"v1","kind":"Secret","metadata":{"name":"ci","namespace":"default"}}
        {"spec":{"type":"LoadBalancer","ports":[{"port":80}]},"apiVersion":"v1","kind":"Service","metadata":{"name":"web","namespace":"default"}}
        {"spec":{"template":{"spec":{"nodeSelector":{"kubernetes.io/os":"linux","disk":"ssd"}}}},"apiVersion":"v1","kind":"Deployment","metadata":{"name":"web","namespace":"default"}}
        {"spec":{"ingressClassName":"corten"},"apiVersion":"v1","kind":"Ingress","metadata":{"name":"web","namespace":"default"}}
        {"spec":{"suspend":true,"template":{"metadata":{"labels":{}}}},"apiVersion":"v1","kind":"Job","metadata":{"name":"seed","namespace":"default"}}
        {"spec":{"volumeClaimTemplates":[{"metadata":{"name":"data"},"spec":{}}]},"apiVersion":"v1","kind":"StatefulSet","metadata":{"name":"db","namespace":"default"}}
    "#]].assert_eq(&manifests.iter().map(|it| it.to_string() + "\n").collect::<String>());
    expect![[r#"
        Left out, because they are generated or have ended:
          Job: 1
          ReplicaSet: 1
          Secret: 1
        Left out:
          These belong to the old cluster itself.
            Service default/kubernetes
        Changed:
          Removed the cluster IP.
            Service default/web
          Removed the finalizer gke.networking.io/l4-netlb-v1. A controller that needs it adds it again.
            Service default/web
          Removed the generated selector.
            Job default/seed
          Removed the references to generated tokens.
            ServiceAccount default/ci
          Removed the selection of nodes by cloud.google.com/gke-nodepool.
            Deployment default/web
          Replaced the ingress class gce by corten.
            Ingress default/web
        Needs a decision:
          Only a cloud provider implements the annotation eks.amazonaws.com/role-arn. Replace what it does, and remove it.
            ServiceAccount default/ci
          The claim and its pods wait for `corten volume import NAMESPACE/CLAIM`. To start empty, remove its annotation corten.dev/await-import.
            PersistentVolumeClaim default/data-db-0
          The cluster issues a new token. Give it to the clients of the old one.
            Secret default/ci
          The default class replaces the storage class gp3. With local-path, the data is on one node. --storage-class chooses another.
            StatefulSet default/db
            PersistentVolumeClaim default/data-db-0
          The load balancer gets a new address. Update the DNS records and the firewalls that have the old one.
            Service default/web
          Their pods select nodes by the label disk. Give it to the nodes.
            Deployment default/web
    "#]].assert_eq(&report);
}

#[test]
fn an_operator_keeps_its_passwords_and_claims_and_recreates_the_rest() {
    let owned = |rest: &str| format!("{rest} meta: {{ownerReferences: [{{controller: true, uid: pg}}]}}");
    let [secret, service, claim] = ["Secret pg-app", "Service pg-rw", "PersistentVolumeClaim pg-1"].map(owned);
    let arguments = Arguments { storage_class: vec!["replicated".parse().unwrap()], ..Arguments::default() };
    let cluster = "Cluster pg spec: {storage: {storageClass: gp3}, affinity: {nodeSelector: {agentpool: a}}}";
    let (manifests, _) = migrate(&[cluster, &secret, &service, &claim], &arguments);
    assert_eq!(Vec::from_iter(manifests.iter().map(|it| &it["kind"])), ["PersistentVolumeClaim", "Secret", "Cluster"]);
    assert!(manifests.iter().all(|it| it["metadata"].get("ownerReferences").is_none()));
    assert_eq!(
        manifests[2]["spec"],
        json!({"storage": {"storageClass": "replicated"}, "affinity": {"nodeSelector": {}}})
    );
    // Without its owner, nothing would create it.
    assert_eq!(migrate(&[&service], &arguments).0.len(), 1);
}

#[test]
fn a_database_without_its_claims_is_reported() {
    assert!(migrate(&[DATABASE], &Arguments::default()).1.contains("would start on empty volumes"));
}

#[test]
fn a_static_volume_stays_bound_and_is_never_deleted() {
    let volume = "PersistentVolume share meta: {namespace: ''}, spec: {nfs: {}, persistentVolumeReclaimPolicy: Delete, claimRef: {name: files, uid: a}}";
    let claim = "PersistentVolumeClaim files spec: {volumeName: share, storageClassName: nfs}";
    let (manifests, _) = migrate(&[claim, volume], &Arguments::default());
    let expected = json!({"nfs": {}, "persistentVolumeReclaimPolicy": "Retain", "claimRef": {"name": "files"}});
    assert_eq!(manifests[0]["spec"], expected);
    assert_eq!(manifests[1]["spec"], json!({"volumeName": "share", "storageClassName": "nfs"}));
    assert!(manifests[1]["metadata"].get("annotations").is_none());
}

#[test]
fn a_private_ingress_is_published_only_by_name() {
    let class = |ingress: &str, option: &str| {
        let arguments = Arguments { ingress_class: vec![option.parse().unwrap()], ..Arguments::default() };
        migrate(&[&format!("Ingress i {ingress}")], &arguments).0[0]["spec"]["ingressClassName"].clone()
    };
    let public =
        "meta: {annotations: {alb.ingress.kubernetes.io/scheme: internet-facing}}, spec: {ingressClassName: alb}";
    assert_eq!(class(public, "traefik"), "traefik");
    assert_eq!(class("spec: {ingressClassName: alb}", "corten"), "alb");
    assert_eq!(class("spec: {ingressClassName: nginx-internal}", "corten"), "nginx-internal");
    assert_eq!(class("spec: {ingressClassName: nginx-internal}", "nginx-internal=corten"), "corten");
}

#[test]
fn an_affinity_never_matches_fewer_nodes() {
    let zone = "{key: topology.kubernetes.io/zone, operator: In}";
    let other = "{key: karpenter.sh/capacity-type, operator: NotIn}";
    let affinity = |terms: String| {
        let pod = format!(
            "Pod p spec: {{nodeAffinity: {{requiredDuringSchedulingIgnoredDuringExecution: {{nodeSelectorTerms: [{terms}]}}}}}}"
        );
        migrate(&[&pod], &Arguments::default()).0[0]["spec"]["nodeAffinity"].to_string()
    };
    assert_eq!(affinity(format!("{{matchExpressions: [{zone}]}}, {{matchExpressions: [{other}]}}")), "{}");
    let rest = affinity(format!("{{matchExpressions: [{zone}, {other}]}}"));
    assert!(rest.contains("NotIn") && !rest.contains("zone"), "{rest}");
}

#[test]
fn lists_and_documents_are_read_and_concatenated_exports_refused() {
    let list = "apiVersion: v1\nkind: List\nitems:\n- {apiVersion: v1, kind: Secret, metadata: {name: a}}\n";
    assert_eq!(parse(format!("\u{feff}---\n{list}---\n---\n{list}").as_bytes()).unwrap().len(), 2);
    assert!(parse(list.repeat(2).as_bytes()).unwrap_err().to_string().contains("file of its own"));
    for text in ["NAME READY\nweb 1/1\n", "kind: Secret\n", "- a\n", "{"] {
        assert!(parse(text.as_bytes()).is_err(), "{text}");
    }
}

#[test]
fn values_are_written_exactly() {
    for value in ["yes", "0644", " a\n\tb \n\n", "a\r\nb", "\u{1b}[0m\u{85}\u{2028}", "---\n...", &"word ".repeat(99)] {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"a": value}});
        assert_eq!(parse(document(&object).repeat(2).as_bytes()).unwrap(), [object.clone(), object]);
    }
}
