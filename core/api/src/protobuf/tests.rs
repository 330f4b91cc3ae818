//! Round trips of upstream's golden objects, and malformed input.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use expect_test::expect;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

static PROTOBUF: LazyLock<Protobuf> = LazyLock::new(|| Protobuf::build(&Schema::build()));

/// Upstream's example objects as JSON and protobuf, by `group.version.kind`.
static GOLDEN: LazyLock<BTreeMap<String, (Value, Vec<u8>)>> = LazyLock::new(golden);

fn golden() -> BTreeMap<String, (Value, Vec<u8>)> {
    let data = std::env::var_os("CORTEN_REFERENCE_DATA").expect("`cargo xtask test` sets CORTEN_REFERENCE_DATA");
    let archive = Path::new(&data).join("kubernetes-1.36-golden-objects.tar.xz");
    let dir = tempfile::tempdir().expect("a directory");
    let unpacked = Command::new("tar").arg("-xJf").arg(&archive).arg("-C").arg(dir.path()).status().expect("tar runs");
    assert!(unpacked.success(), "cannot unpack {}", archive.display());
    let mut found = BTreeMap::new();
    for file in std::fs::read_dir(dir.path().join("HEAD")).expect("the archive has a directory HEAD").flatten() {
        let path = file.path();
        if path.extension().is_some_and(|extension| extension == "pb") {
            let json = std::fs::read(path.with_extension("json")).expect("JSON of the same object");
            let name = path.file_stem().expect("a name").to_string_lossy().into_owned();
            let json = serde_json::from_slice(&json).expect("JSON");
            found.insert(name, (json, std::fs::read(&path).expect("protobuf")));
        }
    }
    assert!(!found.is_empty(), "{} has no objects", archive.display());
    found
}

/// apiVersion and kind of a golden object.
fn names(object: &Value) -> (&str, &str) {
    (object["apiVersion"].as_str().unwrap_or_default(), object["kind"].as_str().unwrap_or_default())
}

#[test]
#[ignore = "needs reference data"]
fn golden_objects_round_trip() {
    let (mut done, mut skipped) = (0, Vec::new());
    for (name, (json, bytes)) in GOLDEN.iter() {
        // A watch event has neither version nor kind.
        let (api_version, kind) = if name == "core.v1.WatchEvent" { ("v1", "WatchEvent") } else { names(json) };
        if PROTOBUF.find(api_version, kind).is_none() {
            skipped.push(format!("{api_version} {kind}"));
            continue;
        }
        let default = Some((api_version, kind));
        let mut decoded = PROTOBUF.decode(bytes, default).unwrap_or_else(|error| panic!("{name}: {error}")).value;
        let (given_version, given_kind) = names(json);
        if given_version.is_empty() {
            let map = decoded.as_object_mut().expect("an object");
            map.retain(|key, _| !["kind", "apiVersion"].contains(&key.as_str()));
        }
        assert_eq!(&decoded, json, "{name} from protobuf");
        PROTOBUF.normalize_empty(api_version, kind, &mut decoded);
        assert_eq!(&decoded, json, "{name} is already normalized");
        let message = PROTOBUF.find(api_version, kind).expect("found before");
        let text = json.to_string();
        let encode = |text: &str| {
            let mut raw = Vec::new();
            let result = PROTOBUF.encode_message(message, text.as_bytes(), &mut raw);
            result.map(|()| Protobuf::wrap(given_version, given_kind, &raw))
        };
        let encoded = encode(&text).unwrap_or_else(|error| panic!("{name}: {error:?}"));
        assert!(&encoded == bytes, "{name} to protobuf:\n{encoded:x?}\n{bytes:x?}");
        // The order of keys does not matter.
        let reversed = reverse_keys(json).to_string();
        let encoded = encode(&reversed);
        if !name.ends_with("WatchEvent") && !text.contains("fieldsV1") && !text.contains("apiVersion\":\"example.com") {
            assert!(&encoded.expect("encodes") == bytes, "{name} with reversed keys");
        }
        done += 1;
    }
    // Versions that v1.36 does not serve by default, and kinds that only webhooks see.
    let served = |name: &String| name.split_once(' ').is_some_and(|(version, _)| version.ends_with("v1"));
    skipped.retain(served);
    expect![[r#"
        [
            "admission.k8s.io/v1 AdmissionReview",
        ]
    "#]]
    .assert_debug_eq(&skipped);
    assert_eq!((done, GOLDEN.len()), (90, 185), "the others are of alpha and beta versions");
}

/// Reverses the key order of all objects.
fn reverse_keys(value: &Value) -> Value {
    match value {
        Value::Object(map) => {
            Value::Object(map.iter().rev().map(|(key, value)| (key.clone(), reverse_keys(value))).collect())
        }
        Value::Array(items) => Value::Array(items.iter().map(reverse_keys).collect()),
        other => other.clone(),
    }
}

fn round_trip(api_version: &str, kind: &str, object: &Value) -> Value {
    let bytes = PROTOBUF.encode(api_version, kind, object.to_string().as_bytes()).expect("encodes");
    PROTOBUF.decode(&bytes, None).expect("decodes").value
}

#[test]
fn empty_fields_appear_as_go_writes_them() {
    let sparse = json!({"metadata": {"name": "web"}, "spec": {"selector": {"matchLabels": {"b": "1", "a": "2"}},
        "template": {"spec": {"containers": [{"name": "a", "ports": [{"containerPort": -1}]}]}}}});
    let full = json!({"kind": "Deployment", "apiVersion": "apps/v1", "metadata": {"name": "web"}, "spec": {
        "selector": {"matchLabels": {"a": "2", "b": "1"}},
        "template": {"metadata": {}, "spec": {"containers": [
            {"name": "a", "ports": [{"containerPort": -1}], "resources": {}}]}},
        "strategy": {}}, "status": {}});
    assert_eq!(round_trip("apps/v1", "Deployment", &sparse), full);
    let empty = json!({"kind": "Pod", "apiVersion": "v1", "metadata": {}, "spec": {"containers": null}, "status": {}});
    assert_eq!(round_trip("v1", "Pod", &json!({})), empty);
}

#[test]
fn fields_that_go_leaves_out_are_left_out() {
    let check = |api_version: &str, kind: &str, mut given: Value, expected: Value| {
        PROTOBUF.omit_empty(api_version, kind, &mut given);
        assert_eq!(given, expected);
        PROTOBUF.omit_empty(api_version, kind, &mut given);
        assert_eq!(given, expected, "idempotent");
    };
    let container = json!({"name": "a", "stdin": false, "args": [], "image": "", "env": [{"name": "X", "value": ""}],
        "ports": [{"containerPort": 0, "hostPort": 0}], "resources": {"limits": {}}});
    check(
        "v1",
        "Pod",
        json!({"metadata": {"labels": {}}, "spec": {"hostNetwork": false, "priority": 0, "containers": [container]}}),
        json!({"metadata": {}, "spec": {"priority": 0, "containers": [
            {"name": "a", "env": [{"name": "X"}], "ports": [{"containerPort": 0}], "resources": {}}]}}),
    );
    // Pointer fields are kept even when empty, and some fields are always written.
    let pod = json!({"spec": {"enableServiceLinks": false, "containers": [], "securityContext": {"runAsUser": 0},
        "volumes": [{"name": "v", "emptyDir": {}}]}, "status": {}});
    check("v1", "Pod", pod.clone(), pod);
    // Map entries and list items are kept; fields within them are omitted as usual.
    let map = json!({"metadata": {"annotations": {"a": ""}}, "data": {"a": ""}, "binaryData": {}});
    check("v1", "ConfigMap", map, json!({"metadata": {"annotations": {"a": ""}}, "data": {"a": ""}}));
    let revision = json!({"data": {"spec": {"hostNetwork": false}}, "revision": 0});
    check("apps/v1", "ControllerRevision", revision.clone(), revision);
    // Third-party kinds are left unchanged.
    let foreign = json!({"spec": {"paused": false}});
    check("apps.example.com/v1", "Deployment", foreign.clone(), foreign);
}

#[test]
fn fields_that_go_always_writes_are_added() {
    let check = |api_version: &str, kind: &str, mut given: Value, expected: Value| {
        let mut seen_by_go = round_trip(api_version, kind, &given);
        PROTOBUF.normalize_empty(api_version, kind, &mut given);
        assert_eq!(given, expected);
        PROTOBUF.normalize_empty(api_version, kind, &mut given);
        assert_eq!(given, expected, "idempotent");
        seen_by_go.as_object_mut().expect("an object").retain(|key, _| !["kind", "apiVersion"].contains(&key.as_str()));
        assert_eq!(given, seen_by_go);
    };
    check("rbac.authorization.k8s.io/v1", "Role", json!({}), json!({"metadata": {}, "rules": null}));
    let status = json!({"loadBalancer": {}});
    check("networking.k8s.io/v1", "Ingress", json!({}), json!({"metadata": {}, "spec": {}, "status": status}));
    let map = json!({"metadata": {"name": "a"}, "data": {"a": ""}});
    check("v1", "ConfigMap", map.clone(), map);
    // Also within list items, and for unset times and quantities.
    let pod = |amount: Value, resources: Value, condition: Value| {
        let env = json!([{"name": "X", "valueFrom": {"resourceFieldRef": amount}}]);
        let container = json!({"name": "a", "env": env, "resources": resources});
        json!({"metadata": {}, "spec": {"containers": [container]}, "status": {"conditions": [condition]}})
    };
    check(
        "v1",
        "Pod",
        pod(json!({"resource": "limits.cpu"}), json!({"limits": {}}), json!({"type": "Ready", "status": "True"})),
        pod(
            json!({"resource": "limits.cpu", "divisor": "0"}),
            json!({}),
            json!({"type": "Ready", "status": "True", "lastProbeTime": null, "lastTransitionTime": null}),
        ),
    );
}

#[test]
fn crd_schemas_round_trip() {
    let definition = json!({"kind": "CustomResourceDefinition", "apiVersion": "apiextensions.k8s.io/v1",
        "metadata": {"name": "gizmos.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced",
            "names": {"plural": "gizmos", "kind": "Gizmo"},
            "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
                "schema": {"openAPIV3Schema": {"type": "object", "default": {"a": [1, null]}, "maximum": 1.5,
                    "additionalProperties": false, "additionalItems": {"type": "string"},
                    "items": [{"type": "string"}, {"not": {"items": {"type": "integer"}}}],
                    "dependencies": {"a": ["b"], "b": {"type": "null"}},
                    "enum": ["x", 1, {"y": 2}], "x-kubernetes-preserve-unknown-fields": false}}}]},
        "status": {"conditions": null, "acceptedNames": {"plural": "gizmos", "kind": "Gizmo"},
            "storedVersions": ["v1"]}});
    assert_eq!(round_trip("apiextensions.k8s.io/v1", "CustomResourceDefinition", &definition), definition);
}

#[test]
fn a_list_of_separate_items_matches_one_that_is_encoded_whole() {
    let items: Vec<String> = (0..200).map(|n| json!({"metadata": {"name": "a".repeat(n)}}).to_string()).collect();
    let list = format!(r#"{{"metadata":{{"resourceVersion":"7"}},"items":[{}]}}"#, items.join(","));
    for (api_version, kind) in [("v1", "PodList"), ("meta.k8s.io/v1beta1", "PartialObjectMetadataList")] {
        let (layout, mut body, mut lengths) = (PROTOBUF.list(api_version, kind).expect("a list"), vec![], vec![]);
        for item in &items {
            let mut message = Vec::new();
            PROTOBUF.encode_message(layout.item(), item.as_bytes(), &mut message).expect("encodes");
            layout.write_item_prefix(message.len(), &mut body);
            lengths.push(message.len());
            body.extend(message);
        }
        let [head, tail] = layout.head_and_tail(br#"{"resourceVersion":"7"}"#, lengths.into_iter()).expect("encodes");
        let chunked = [head, body, tail].concat();
        assert!(chunked == PROTOBUF.encode(api_version, kind, list.as_bytes()).expect("encodes"), "{kind}");
    }
}

#[test]
fn watch_frames_are_length_prefixed() {
    let object = vec![1; 300];
    let mut frame = Vec::new();
    Protobuf::write_watch_frame("ADDED", &object, &mut frame);
    let (length, event) = frame.split_at(4);
    assert_eq!(u32::from_be_bytes(length.try_into().expect("four")) as usize, event.len());
    assert_eq!(&event[..7], b"\x0a\x05ADDED");
    assert_eq!(&event[7..13], &[0x12, 0xaf, 0x02, 0x0a, 0xac, 0x02]);
}

#[test]
fn malformed_input_has_descriptive_errors() {
    let pod = |raw: &[u8]| {
        let mut body = b"k8s\0\x0a\x09\x0a\x02v1\x12\x03Pod".to_vec();
        wire::field(&mut body, 2, raw);
        PROTOBUF.decode(&body, None).expect_err("bad").to_string()
    };
    let errors = [
        PROTOBUF.decode(b"{}", None).expect_err("bad").to_string(),
        PROTOBUF.decode(b"k8s\0", None).expect_err("bad").to_string(),
        pod(b"\x0a"),
        pod(b"\x0a\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
        pod(b"\x08\x01"),
        pod(b"\x0a\x02\x0a\x01"),
        pod(b"\x0a\x03\x0a\x01\xff"),
        pod(b"\x04"),
        pod(b"\x7f"),
        // A pod's resources with an invalid quantity.
        pod(b"\x12\x13\x12\x11\x42\x0f\x0a\x0d\x0a\x03cpu\x12\x06\x0a\x04much"),
    ];
    expect![[r#"
        provided data does not appear to be a protobuf message, expected prefix [107 56 115 0]
        no kind "" is registered for version "" in protobuf
        unexpected EOF (in Pod.metadata)
        proto: integer overflow (in Pod.metadata)
        proto: wrong wireType = 0 (in Pod.metadata)
        unexpected EOF (in ObjectMeta.name)
        proto: a string must be valid UTF-8 (in ObjectMeta.name)
        proto: illegal tag 0 (wire type 4)
        proto: illegal wireType 7
        quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$' (in ResourceRequirements.limits)"#]]
    .assert_eq(&errors.join("\n"));
}

#[test]
fn map_entry_without_value_decodes_as_empty_bytes() {
    let mut data = Vec::new();
    wire::field(&mut data, 1, b"key");
    let (mut object, mut body) = (Vec::new(), b"k8s\0".to_vec());
    wire::field(&mut object, 3, &data);
    wire::field(&mut body, 2, &object);
    let decoded = PROTOBUF.decode(&body, Some(("v1", "ConfigMap"))).expect("a ConfigMap");
    assert_eq!(decoded.value["binaryData"], json!({"key": ""}));
}

#[test]
fn depth_and_size_are_bounded() {
    // Deeply nested schemas: field 28 is `not`.
    let mut schema = Vec::new();
    for _ in 0..10_000 {
        let mut outer = Vec::new();
        wire::field(&mut outer, 28, &schema);
        schema = outer;
        if schema.len() > 1 << 20 {
            break;
        }
    }
    let mut body = b"k8s\0".to_vec();
    for tag in [1, 4, 7, 2] {
        let mut outer = Vec::new();
        wire::field(&mut outer, tag, &schema);
        schema = outer;
    }
    wire::field(&mut body, 2, &schema);
    let default = Some(("apiextensions.k8s.io/v1", "CustomResourceDefinition"));
    let error = PROTOBUF.decode(&body, default).expect_err("too deep").to_string();
    assert!(error.contains("exceeded the maximum depth"), "{error}");

    // Two bytes a container.
    let mut spec = Vec::new();
    wire::field(&mut spec, 2, &b"\x12\0".repeat(1 << 20));
    let mut body = b"k8s\0".to_vec();
    wire::field(&mut body, 2, &spec);
    let error = PROTOBUF.decode(&body, Some(("v1", "Pod"))).expect_err("too much").to_string();
    assert!(error.contains("more than 200000 values"), "{error}");
}

proptest! {
    #[test]
    fn no_bytes_panic(raw in prop::collection::vec(any::<u8>(), 0..400), kind in 0_usize..4) {
        let kind = [("v1", "Pod"), ("apps/v1", "Deployment"), ("v1", "List"), ("apiextensions.k8s.io/v1", "CustomResourceDefinition")][kind];
        let mut body = MAGIC.to_vec();
        wire::field(&mut body, 2, &raw);
        let _ = PROTOBUF.decode(&body, Some(kind));
        let _ = PROTOBUF.decode(&raw, Some(kind));
    }

    #[test]
    #[ignore = "needs reference data"]
    fn mutated_objects_do_not_panic(pick: prop::sample::Index, changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..8)) {
        let objects: Vec<&Vec<u8>> = GOLDEN.values().map(|(_, bytes)| bytes).collect();
        let mut bytes = objects[pick.index(objects.len())].clone();
        for (at, byte) in changes {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        if let Ok(decoded) = PROTOBUF.decode(&bytes, None) {
            // Anything that decodes can be encoded again.
            let text = decoded.value.to_string();
            PROTOBUF.encode(&decoded.api_version, &decoded.kind, text.as_bytes()).expect("encodes");
        }
    }
}
