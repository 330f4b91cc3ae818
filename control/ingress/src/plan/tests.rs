//! Plans the objects of each file in `testdata`, and compares a summary with the file of the same name.

use std::fmt::Write;

use corten_api::Typed;
use corten_api::api::core::v1 as core;
use corten_api::k8s_openapi::ByteString;
use corten_routes::{Action, Match, Route, Rule, version_1};
use expect_test::expect_file;
use serde_json::json;

use super::*;
use crate::object::Fields;
use crate::publish::is_applied;
use crate::secret::config_map_key;
use crate::size::encoded_length;

fn load(yaml: &str) -> Inputs {
    fn typed<T: Typed>(mut value: Value) -> T {
        value.as_object_mut().unwrap().remove("kind");
        T::from_value(value).unwrap()
    }
    let mut inputs = Inputs::default();
    let all: Vec<Value> = serde_saphyr::from_str(&format!("{}{yaml}", include_str!("testdata/cluster.yaml"))).unwrap();
    for (age, mut object) in all.into_iter().enumerate() {
        object["metadata"]["creationTimestamp"] = json!(Timestamp::from_second(age as i64).unwrap());
        let cluster = &mut inputs.cluster;
        match object.text("kind") {
            "Service" => drop(cluster.set_service(None, Some(&typed(object)))),
            "EndpointSlice" => drop(cluster.set_slice(None, Some(&typed(object)))),
            "Node" => drop(cluster.set_node(None, Some(&typed(object)))),
            "Pod" => drop(cluster.set_pod(None, Some(&typed(object)))),
            "Namespace" => drop(cluster.set_namespace(None, Some(&typed(object)))),
            "ConfigMap" if object["metadata"]["name"] != OWNERS_CONFIG_MAP => {
                if object["data"]["ca.crt"] == "CERTIFICATE" {
                    object["data"]["ca.crt"] = json!(rcgen::generate_simple_self_signed([]).unwrap().cert.pem());
                }
                let map: core::ConfigMap = typed(object);
                let Key { namespace, name } = Key::from_object(&map);
                cluster
                    .secrets
                    .insert(config_map_key(&namespace, &name), Some(Arc::new(Secret::from_config_map(&map))));
            }
            "Secret" => cluster.secrets.extend([secret(typed(object))]),
            _ => {
                let object: Object = serde_json::from_value(object).unwrap();
                inputs.objects.entry(object.kind).or_default().insert(object.metadata.key(), Arc::new(object));
            }
        }
    }
    inputs
}

/// Replaces the placeholders of certificates and keys.
fn secret(mut secret: core::Secret) -> (Key, Option<Arc<Secret>>) {
    let generated = rcgen::generate_simple_self_signed(["*.tls.test".to_owned()]).unwrap();
    let expand = |value: String| match &*value {
        "CERTIFICATE" => generated.cert.pem(),
        "KEY" => generated.signing_key.serialize_pem(),
        "OTHER_KEY" => rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem(),
        _ => value,
    };
    let data = secret.string_data.take().into_iter().flatten();
    secret.data = Some(data.map(|(key, value)| (key, ByteString(expand(value).into()))).collect());
    (Key::from_object(&secret), Some(Arc::new(Secret::new(&secret))))
}

/// Returns the fields that differ from their defaults.
fn without_defaults(value: &Value, default: &Value) -> Value {
    let Some(fields) = value.as_object() else { return value.clone() };
    let changed = fields.iter().filter(|(name, value)| **value != default[name]);
    changed.map(|(name, value)| (name.clone(), without_defaults(value, &default[name]))).collect()
}

fn describe(Rule { matches, route, requires_tls, action }: &Rule) -> String {
    let action = match action {
        Action::Forward(all) => Value::from_iter(all.iter().map(|it| match &it.tls {
            Some(tls) => json!((&it.service, it.weight, tls)),
            None => json!((&it.service, it.weight)),
        })),
        other => without_defaults(&json!(other), &Value::Null),
    };
    let matches = without_defaults(&json!(matches), &json!(Match::default()));
    let route = without_defaults(&json!(route), &json!(Route::default()));
    format!("{matches} {}{action} {route}", if *requires_tls { "https-only " } else { "" }).replace('"', "")
}

fn summarize_status(status: &Value) -> String {
    let conditions = status.list("conditions").iter().filter(|it| it["reason"] != "NoConflicts");
    let conditions = conditions.map(|it| match it["type"] == it["reason"] {
        true => format!(" {}", it.text("type")),
        false => format!(" {}={}/{}", it.text("type"), it.text("status"), it.text("reason")),
    });
    let fields = ["name", "parentRef", "ancestorRef", "attachedRoutes", "addresses", "loadBalancer"];
    let fields = fields.into_iter().filter_map(|name| Some(format!(" {}", status.get(name)?).replace('"', "")));
    let parts = status.list("listeners").iter().chain(status.list("parents")).chain(status.list("ancestors"));
    fields.chain(conditions).chain(parts.map(|part| format!("\n {}", summarize_status(part)))).collect()
}

fn summarize(yaml: &str) -> String {
    summarize_with(&Config::default(), yaml)
}

/// Also verifies that the statuses are stable once they are written.
fn summarize_with(config: &Config, yaml: &str) -> String {
    let (mut inputs, mut text) = (load(yaml), String::new());
    let first = plan(&inputs, config, Timestamp::UNIX_EPOCH);
    for node in ["server", "edge", "worker"] {
        let table = first.table_for(node, node == "server");
        writeln!(text, "{node}: ports {:?}, {} sites", table.settings.ports.keys(), table.sites.len()).unwrap();
    }
    writeln!(text, "endpoints: {:?}", first.table.endpoints).unwrap();
    for (key, site) in &first.table.sites {
        writeln!(text, "{key} {:?}", site.certificates).unwrap();
        let plain = first.table.sites.get(&*format!("{}:80", site.host)).filter(|_| site.port != 80);
        if plain.is_some_and(|plain| plain.rules == site.rules) {
            writeln!(text, "  as on port 80").unwrap();
            continue;
        }
        site.rules.iter().for_each(|rule| writeln!(text, "  {}", describe(rule)).unwrap());
        site.passthrough.iter().for_each(|rule| writeln!(text, "  passthrough {}", describe(rule)).unwrap());
    }
    for Report { object, status, problems } in first.reports {
        let (kind, key) = (object.kind, object.metadata.key());
        writeln!(text, "{kind:?} {key}{}", summarize_status(&status)).unwrap();
        problems.iter().for_each(|it| writeln!(text, "  {}: {}", it.reason, it.message).unwrap());
        drop(object);
        Arc::get_mut(inputs.objects.get_mut(&kind).unwrap().get_mut(&key).unwrap()).unwrap().status = status;
    }
    for Report { object, status, .. } in plan(&inputs, config, Timestamp::MAX).reports {
        assert!(is_applied(&status, &object.status), "{status}");
    }
    text
}

#[test]
fn ingresses() {
    expect_file!["testdata/ingresses.txt"].assert_eq(&summarize(include_str!("testdata/ingresses.yaml")));
}

#[test]
fn a_dual_stack_ingress_has_both_addresses_and_each_pod_once() {
    let yaml = r#"
- kind: Node
  metadata: {name: server, annotations: {corten.dev/ingress-ports: "80,443"}}
  status: {addresses: [{type: InternalIP, address: 192.0.2.1}, {type: InternalIP, address: "2001:db8::1"}]}
- kind: EndpointSlice
  metadata: {namespace: a, name: web-6, labels: {kubernetes.io/service-name: web}}
  ports: [{name: http, port: 8080}]
  endpoints: [{addresses: ["fd00:42::2"]}]
- kind: Ingress
  metadata: {namespace: a, name: web}
  spec: {ingressClassName: corten, rules: [{host: web}], defaultBackend: {service: {name: web, port: {number: 80}}}}
"#;
    let summary = summarize(yaml);
    assert!(summary.contains("[10.42.0.2:8080]") && !summary.contains("fd00:42::2"), "{summary}");
    assert!(summary.contains("{ingress:[{ip:192.0.2.1},{ip:2001:db8::1}]}"), "{summary}");
}

#[test]
fn only_current_proxies_learn_the_releases_and_replaced_pods_of_a_compose_service() {
    let table = |labels: Value, replaced: &str| {
        let endpoint = |host: u8, pod: &str, conditions: Value| json!({"addresses": [format!("10.42.1.{host}")], "targetRef": {"name": pod}, "conditions": conditions});
        let endpoints = [
            endpoint(1, "shop-old-a", json!({"ready": false, "serving": true, "terminating": true})),
            // The fallback makes a pod ready before its health check passes.
            endpoint(2, "shop-new-b", json!({"ready": true, "serving": false})),
            endpoint(3, "shop-new-c", json!({"ready": false})),
        ];
        let annotations = json!({"compose.corten.dev/replaced-pods": replaced});
        let mut metadata = json!({"namespace": "a", "name": "shop", "labels": labels, "annotations": annotations});
        let service = json!({"kind": "Service", "metadata": metadata, "spec": {"ports": [{"port": 80}]}});
        let backend = json!({"service": {"name": "shop", "port": {"number": 80}}});
        let ingress = json!({"kind": "Ingress", "metadata": metadata, "spec": {"defaultBackend": backend}});
        metadata["labels"]["kubernetes.io/service-name"] = json!("shop");
        let slice =
            json!({"kind": "EndpointSlice", "metadata": metadata, "ports": [{"port": 80}], "endpoints": endpoints});
        plan(&load(&format!("- {service}\n- {slice}\n- {ingress}")), &Config::default(), Timestamp::MAX).table
    };
    let project = json!({"compose.corten.dev/project": "shop"});
    for (replaced, has_successor) in [("shop-old-a", true), ("shop-old-a,shop-new-b", false)] {
        let table = table(project.clone(), replaced);
        let expected = json!({
            "replaced_pods": Vec::from_iter(replaced.split(',')),
            "has_successor": has_successor,
            "releases": {"shop-old": ["10.42.1.1:80"], "shop-new": ["10.42.1.2:80"]},
        });
        assert_eq!(json!(table.compose["a/shop:80"]), expected);
        let is_sent = corten_routes::FEED_VERSIONS
            .map(|version| json!((version.convert)(table.clone()).changes_since(None)).get("compose").is_some());
        assert_eq!(is_sent, [true, false, false]);
    }
    assert_eq!(table(json!({}), "shop-old-a").compose.len(), 0);
}

#[test]
fn invalid_ingresses() {
    expect_file!["testdata/invalid.txt"].assert_eq(&summarize(include_str!("testdata/invalid.yaml")));
}

#[test]
fn an_ingress_that_was_private_at_its_provider_is_not_opened() {
    let problems = |annotations: Value, of_service: Value, is_published: bool, started: Timestamp| {
        let mut ingress = json!({"kind": "Ingress", "metadata": {"namespace": "a", "name": "i", "annotations": annotations},
            "spec": {"defaultBackend": {"service": {"name": "s", "port": {"number": 80}}}}});
        if is_published {
            ingress["metadata"]["managedFields"] = json!([{"manager": crate::names::FIELD_MANAGER}]);
            ingress["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
        }
        let service = json!({"kind": "Service", "metadata": {"namespace": "a", "name": "s", "annotations": of_service},
            "spec": {"ports": [{"port": 80}]}});
        let inputs = Inputs { started, ..load(&format!("- {ingress}\n- {service}")) };
        let plan = plan(&inputs, &Config::default(), Timestamp::MAX);
        let reasons = plan.reports.iter().flat_map(|report| &report.problems).map(|problem| problem.reason);
        let reasons = Vec::from_iter(reasons.filter(|reason| *reason != "AnnotationIgnored")).join(" ");
        assert_eq!(plan.table.sites["*:80"].rules[0].action == Action::Refuse, reasons == "RouteRefused");
        reasons
    };
    let (internal, none) = (json!({"alb.ingress.kubernetes.io/scheme": "internal"}), json!({}));
    let allowing = |range: &str| {
        let mut annotations = internal.clone();
        annotations["ingress.corten.dev/allowlist-source-range"] = json!(range);
        annotations
    };
    let protected = json!({"cloud.google.com/backend-config": "{}"});
    for (annotations, of_service, expected) in [
        (&internal, &none, "RouteRefused"),
        (&json!({"appgw.ingress.kubernetes.io/use-private-ip": "true"}), &none, "RouteRefused"),
        (&json!({"appgw.ingress.kubernetes.io/use-private-ip": "false"}), &none, ""),
        (&json!({"alb.ingress.kubernetes.io/scheme": "internet-facing"}), &none, ""),
        (&json!({"nginx.ingress.kubernetes.io/upstream-vhost": "internal"}), &none, ""),
        (&allowing("10.0.0.0/8"), &protected, ""),
        (&allowing("0.0.0.0/0"), &none, "RouteRefused"),
        (&none, &protected, "RouteRefused"),
        (&none, &json!({"konghq.com/plugins": "key-auth"}), "RouteRefused"),
        (&none, &json!({"cloud.google.com/neg": "{}", "ingress.corten.dev/auth-namespaces": "*"}), ""),
    ] {
        let actual = problems(annotations.clone(), of_service.clone(), false, Timestamp::MAX);
        assert_eq!(actual, expected, "{annotations} {of_service}");
    }
    assert_eq!(problems(internal, none.clone(), true, Timestamp::MAX), "RestrictionNotEnforced", "after an upgrade");
    assert_eq!(problems(none, protected, true, Timestamp::UNIX_EPOCH), "RouteRefused", "the Service is created later");
}

#[test]
fn contested_hosts_and_ports() {
    expect_file!["testdata/conflicts.txt"].assert_eq(&summarize(include_str!("testdata/conflicts.yaml")));
}

#[test]
fn gateways() {
    expect_file!["testdata/gateways.txt"].assert_eq(&summarize(include_str!("testdata/gateways.yaml")));
}

#[test]
fn authentication_services_of_other_namespaces_must_consent() {
    expect_file!["testdata/consent.txt"].assert_eq(&summarize(include_str!("testdata/consent.yaml")));
}

fn replacing_nginx() -> Config {
    Config { replaces: vec!["nginx".to_owned(), "cert-manager".to_owned()], ..Config::default() }
}

#[test]
fn annotations_of_ingress_nginx() {
    expect_file!["testdata/nginx.txt"]
        .assert_eq(&summarize_with(&replacing_nginx(), include_str!("testdata/nginx.yaml")));
}

#[test]
fn headers_from_config_maps() {
    expect_file!["testdata/headers.txt"].assert_eq(&summarize(include_str!("testdata/headers.yaml")));
}

#[test]
fn headers_from_config_maps_count_for_each_path() {
    let map =
        json!({"kind": "ConfigMap", "metadata": {"namespace": "a", "name": "m"}, "data": {"a": "x".repeat(60_000)}});
    let ingress = annotated_ingress("a", &["a"], 300, &json!({"ingress.corten.dev/custom-headers": "m"}));
    let sites = plan(&load(&format!("- {map}\n{ingress}")), &Config::default(), Timestamp::MAX).table.sites;
    assert_eq!(sites["a:80"].rules, [Rule::default()]);
}

#[test]
fn aliases_passthrough_and_the_default_certificate() {
    let config = Config { default_certificate: Some(Key::new("a", "tls")), ..Config::default() };
    expect_file!["testdata/hosts.txt"].assert_eq(&summarize_with(&config, include_str!("testdata/hosts.yaml")));
}

#[test]
fn other_classes_are_served_only_on_request() {
    let yaml = include_str!("testdata/classes.yaml");
    expect_file!["testdata/classes.txt"]
        .assert_eq(&(summarize(yaml) + "\n" + &summarize_with(&replacing_nginx(), yaml)));
}

#[test]
fn grpc_and_tls_routes_and_backend_policies() {
    expect_file!["testdata/routes.txt"].assert_eq(&summarize(include_str!("testdata/routes.yaml")));
}

#[test]
fn released_proxies_get_only_fields_that_they_know_and_lose_no_access_control() {
    const FIELDS: &str = "access action add address allow authentication body_bytes ca certificates claims connect cors \
        credentials deny expose forward has_sessions headers host http2 idle is_deep_wildcard is_regex is_unlogged limits \
        matches max_age method methods name nanos origins path port protocol provider query remove request_headers \
        requires_tls response_headers rewrite_host rewrite_path route rules scheme secs service set sign_in_url status tls \
        total url value weight";
    fn check(value: &Value) {
        value.as_array().into_iter().flatten().for_each(check);
        for (name, value) in value.as_object().into_iter().flatten() {
            let is_known = FIELDS.split(' ').any(|known| known == name) && (name != "tls" || value.is_boolean());
            assert!(is_known || name.starts_with(char::is_uppercase), "{name}");
            check(value);
        }
    }
    for yaml in
        [include_str!("testdata/nginx.yaml"), include_str!("testdata/hosts.yaml"), include_str!("testdata/routes.yaml")]
    {
        let table = plan(&load(yaml), &replacing_nginx(), Timestamp::UNIX_EPOCH).table;
        let old = version_1::convert(table.clone());
        let update = json!(old.changes_since(None).unwrap());
        assert_eq!((update.as_object().unwrap().len(), update["settings"].as_object().unwrap().len()), (6, 4));
        for (site, old) in table.sites.values().zip(old.sites.values()) {
            check(&json!(old));
            for (rule, old) in site.rules.iter().zip(&old.rules).filter(|(_, old)| old.action != Action::Refuse) {
                assert_eq!(corten_routes::Access { throttle: None, ..rule.route.access.clone() }, old.route.access);
            }
        }
    }
}

/// An Ingress with paths of 200 kB each on these hosts.
fn large_ingress(namespace: &str, hosts: &[&str], paths: usize) -> String {
    annotated_ingress(namespace, hosts, paths, &json!({"nginx.ingress.kubernetes.io/large": "x".repeat(200_000)}))
}

fn annotated_ingress(namespace: &str, hosts: &[&str], paths: usize, annotations: &Value) -> String {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let paths = Value::from_iter((0..paths).map(|n| json!({"path": format!("/{namespace}{n}"), "backend": backend})));
    let rules = Value::from_iter(hosts.iter().map(|host| json!({"host": host, "http": {"paths": paths}})));
    let metadata = json!({"namespace": namespace, "name": "i", "annotations": annotations});
    format!("- {}\n", json!({"kind": "Ingress", "metadata": metadata, "spec": {"rules": rules}}))
}

#[test]
fn a_namespace_with_too_many_rules_loses_only_its_own() {
    let objects = large_ingress("a", &["", "a"], 100) + &large_ingress("b", &["", "b"], 2);
    let sites = plan(&load(&objects), &Config::default(), Timestamp::MAX).table.sites;
    assert_eq!((&sites["a:80"].rules[..], sites["b:80"].rules.len()), (&[Rule::default()][..], 2));
    let (last, shared) = sites["*:80"].rules.split_last().unwrap();
    assert!(*last == Rule::default() && !shared.contains(last));
    assert!(shared.iter().filter(|rule| rule.action != Action::Refuse).eq(&sites["b:80"].rules));
}

#[test]
fn several_full_namespaces_cannot_stop_the_updates_of_another() {
    let annotations =
        json!({"ingress.corten.dev/permanent-redirect": format!("https://a.test/{}", "x".repeat(60_000))});
    let full = ["c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
    let objects = full.map(|name| annotated_ingress(name, &[name], 130, &annotations)).concat();
    let inputs = load(&(objects + &large_ingress("b", &["b"], 1)));
    let fits = |plan: &Plan| encoded_length(&plan.table.changes_since(None)) < corten_routes::Update::MAX_BYTES;
    let refused = |plan: &Plan| {
        plan.reports.iter().filter(|report| report.problems.iter().any(|it| it.reason == "TooManyRules")).count()
    };
    let unreduced = plan_with(&inputs, &Config::default(), Timestamp::MAX, Share::default());
    assert_eq!((fits(&unreduced), refused(&unreduced)), (false, 0));
    let reduced = plan(&inputs, &Config::default(), Timestamp::MAX);
    assert_eq!((fits(&reduced), refused(&reduced)), (true, full.len()));
    std::assert_matches!(reduced.table.sites["b:80"].rules[0].action, Action::Forward(_));
}

#[test]
fn variables_cannot_multiply_a_snippet() {
    let snippet = format!("set $a {};{}", "x".repeat(8000), "add_header A $a;".repeat(10_000));
    let inputs = load(&annotated_ingress("a", &["a"], 1, &json!({"ingress.corten.dev/server-snippet": snippet})));
    let options = inputs.all(Kind::Ingress).next().unwrap().options();
    assert!(options.errors[0].ends_with("exceed 64 KiB; remove some") && options.route.response_templates.len() < 8);
}

#[test]
fn headers_without_a_value_count_against_a_snippet() {
    let snippet = format!("more_clear_headers {};", "a ".repeat(2000));
    let ingress = annotated_ingress("a", &["a"], 1, &json!({"ingress.corten.dev/server-snippet": snippet}));
    assert!(summarize(&ingress).contains("exceed 64 KiB"));
}

/// As written, they have 6 MB.
#[test]
fn options_count_with_their_size_in_the_table() {
    let annotations = json!({"ingress.corten.dev/allowlist-source-range": "::,".repeat(20_000)});
    let inputs = load(&annotated_ingress("a", &["a"], 100, &annotations));
    assert_eq!(plan(&inputs, &Config::default(), Timestamp::MAX).table.sites["a:80"].rules.len(), 1);
}

/// A canary's rules are never added, so only the limit on the copies can stop them.
#[test]
fn the_options_of_paths_are_limited_before_their_rules_are_added() {
    let url = format!("https://a.test/{}", "x".repeat(60_000));
    let annotations = json!({"ingress.corten.dev/permanent-redirect": url, "ingress.corten.dev/canary": "true"});
    assert!(summarize(&annotated_ingress("a", &["a"], 300, &annotations)).contains("TooManyRules"));
}

#[test]
fn the_hosts_and_certificates_of_one_namespace_cannot_fill_the_table() {
    let hosts = Vec::from_iter((0..1500).map(|n| format!("h{n}")));
    let tls = Value::from_iter(hosts.iter().map(|host| json!({"hosts": [host], "secretName": host})));
    let secure = json!({"kind": "Ingress", "metadata": {"namespace": "a", "name": "tls"}, "spec": {"tls": tls}});
    let names = Vec::from_iter(hosts.iter().map(String::as_str));
    let mut inputs = load(&format!("{}- {secure}\n{}", large_ingress("a", &names, 1), large_ingress("b", &["b"], 1)));
    let generated = rcgen::generate_simple_self_signed(["h".to_owned()]).unwrap();
    let data = json!({"tls.crt": generated.cert.pem().repeat(100), "tls.key": generated.signing_key.serialize_pem()});
    let (_, large) = secret(core::Secret::from_value(json!({"metadata": {}, "stringData": data})).unwrap());
    inputs.cluster.secrets.extend(names.iter().map(|host| (Key::new("a", *host), large.clone())));
    let table = plan(&inputs, &Config::default(), Timestamp::MAX).table;
    assert!((100..400).contains(&table.certificates.len()) && table.sites.len() < 1200);
    assert!(table.sites.contains_key("b:80") && table.endpoints.contains_key("b/web:80"));
}

/// Plans an Ingress of namespace `a` with a path on each host, beside a small one of `b`. The Secrets exist if `are_valid`.
fn plan_beside_another(hosts: &[String], secrets: &[String], are_valid: bool) -> Plan {
    let paths = json!([{"path": "/", "backend": {"service": {"name": "web", "port": {"number": 80}}}}]);
    let rules = Value::from_iter(hosts.iter().map(|host| json!({"host": host, "http": {"paths": paths}})));
    let tls = Value::from_iter(secrets.iter().map(|name| json!({"secretName": name})));
    let spec = json!({"rules": rules, "tls": tls});
    let mut inputs = load(&large_ingress("b", &["b"], 1));
    let ingress = json!({"kind": "Ingress", "metadata": {"namespace": "a", "name": "i"}, "spec": spec});
    let mut ingress: Object = serde_json::from_value(ingress).unwrap();
    ingress.metadata.creation_timestamp = inputs.all(Kind::Ingress).next().unwrap().metadata.creation_timestamp;
    inputs.objects.get_mut(&Kind::Ingress).unwrap().insert(ingress.metadata.key(), Arc::new(ingress));
    let generated = rcgen::generate_simple_self_signed(["h".to_owned()]).unwrap();
    let data = json!({"tls.crt": generated.cert.pem(), "tls.key": generated.signing_key.serialize_pem()});
    let (_, valid) = secret(core::Secret::from_value(json!({"metadata": {}, "stringData": data})).unwrap());
    inputs
        .cluster
        .secrets
        .extend(secrets.iter().filter(|_| are_valid).map(|name| (Key::new("a", name), valid.clone())));
    let plan = plan(&inputs, &Config::default(), Timestamp::MAX);
    std::assert_matches!(plan.table.sites["b:80"].rules[0].action, Action::Forward(_));
    plan
}

fn names(count: usize, length: usize) -> Vec<String> {
    (0..count).map(|number| format!("{number:a>length$}")).collect()
}

#[test]
fn tls_entries_that_apply_to_every_host_count_against_the_namespace() {
    for (hosts, secrets) in [(names(5000, 8), vec!["s".to_owned(); 5000]), (names(1000, 8), names(300, 250))] {
        let table = plan_beside_another(&hosts, &secrets, true).table;
        let keys = table.sites.values().flat_map(|site| &site.certificates);
        assert!(keys.map(String::len).sum::<usize>() < 16 << 20);
        assert_eq!(table.sites[&*format!("{}:80", hosts[0])].rules, [Rule::default()], "not served without TLS");
    }
    let table = plan_beside_another(&names(1000, 8), &names(2, 8), true).table;
    assert_eq!(table.sites["aaaaaaa0:443"].certificates, ["a/aaaaaaa0", "a/aaaaaaa1"]);
}

#[test]
fn the_record_of_owners_leaves_out_only_the_largest_namespace() {
    let owners = plan_beside_another(&names(4300, 250), &[], false).owners.unwrap();
    assert!((990_000..1 << 20).contains(&owners.len()) && owners.lines().any(|line| line == "b b"));
}

#[test]
fn a_namespace_can_name_a_limited_number_of_secrets() {
    let plan = plan_beside_another(&names(1, 8), &names(5000, 8), false);
    assert_eq!(plan.unknown_secrets.iter().filter(|key| key.namespace == "a").count(), 4096);
}
