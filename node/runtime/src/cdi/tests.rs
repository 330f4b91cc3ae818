//! Tests of reading CDI files and applying their edits.

use corten_spec::{Device, Mount, User};

use super::*;

const WIDGETS: &str = "
cdiVersion: 0.7.0
kind: example.com/widget
containerEdits:
  env: [DRIVER=1]
  additionalGids: [0, 44]
  hooks: [{hookName: createContainer, path: /bin/link, args: [link, all]}]
  mounts: [{hostPath: /opt/lib.so, containerPath: /lib/lib.so, options: [ro, nosuid, nodev, rbind, rprivate]}]
devices:
- name: 0
  containerEdits:
    env: [VISIBLE=0]
    deviceNodes: [{path: /dev/widget0, hostPath: /dev/null, permissions: r}]
- name: one
  annotations: {example.com/bus: usb}
  containerEdits:
    hooks: [{hookName: poststop, path: /bin/reset, timeout: 5}]
    deviceNodes:
    - {path: /dev/widget1, type: b, major: 240, minor: 1, fileMode: 0660, gid: 44}
    - {path: /dev/zero, permissions: none}
";

/// Injects these devices, with files whose paths are below `static` or `dynamic`.
fn injected(files: &[(&str, &str)], names: &[&str]) -> Result<(ContainerSpec, ContainerOptions, Devices), String> {
    let root = tempfile::tempdir().unwrap();
    let dirs = ["static", "dynamic"].map(|name| root.path().join(name));
    for (path, text) in files {
        let path = root.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    let mut spec = ContainerSpec {
        env: vec!["VISIBLE=all".to_owned(), "VISIBLE_TOO=1".to_owned()],
        mounts: vec![Mount { target: "/lib/lib.so".into(), ..Mount::default() }],
        devices: names.iter().map(|name| Device::cdi(name)).collect(),
        user: User { name: "1000:2000".to_owned(), ..User::default() },
        ..ContainerSpec::default()
    };
    let mut options = ContainerOptions::default();
    let result = inject(&dirs, &mut spec, &mut options, false);
    let devices = result.map_err(|error| {
        let (message, _, hint) = Hint::split(&error.message);
        assert_eq!(hint, Some(Hint::NodeSetup));
        message.replace(&format!("{}/", root.path().display()), "")
    })?;
    Ok((spec, options, devices))
}

fn widget(edits: &str) -> String {
    format!(
        r#"{{"cdiVersion": "1.1.0", "kind": "example.com/widget", "devices": [{{"name": "0", "containerEdits": {edits}}}]}}"#
    )
}

#[test]
fn the_common_edits_of_a_file_apply_once() {
    let names = ["example.com/widget=0", "example.com/widget=one", "example.com/widget=0"];
    let (spec, options, (nodes, rules)) = injected(&[("static/widgets.yaml", WIDGETS)], &names).unwrap();
    assert_eq!(spec.env, ["VISIBLE_TOO=1", "DRIVER=1", "VISIBLE=0"]);
    assert_eq!((spec.user.groups, spec.mounts.len(), spec.devices.len()), (vec![44], 0, 0));
    let [mount] = &options.file_systems[..] else { panic!("{:?}", options.file_systems) };
    assert_eq!(mount.changes[0].set, libc::MOUNT_ATTR_RDONLY | libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV);
    let timeouts = |hooks: &[Hook]| hooks.iter().map(|hook| hook.timeout).collect::<Vec<_>>();
    assert_eq!(timeouts(&options.hooks.create_container), [Some(HOOK_TIMEOUT)]);
    assert_eq!(timeouts(&options.hooks.poststop), [Some(5)]);
    let nodes: Vec<String> = nodes
        .iter()
        .map(|it| format!("{} {:?} {:o} {:?}", it.target.display(), it.number, it.mode, it.owner))
        .collect();
    let expected = [
        "/dev/widget0 (1, 3) 666 (1000, 2000)",
        "/dev/widget1 (240, 1) 660 (1000, 44)",
        "/dev/zero (1, 5) 666 (1000, 2000)",
    ];
    assert_eq!(nodes, expected);
    assert_eq!(rules.iter().map(AllowedDevice::line).collect::<Vec<_>>(), ["c 1:3 r", "b 240:1 rwm"]);
}

#[test]
fn a_generated_file_overrides_a_static_one_and_invalid_files_hide_nothing() {
    let generated = widget(r#"{"env": ["VISIBLE=generated"]}"#).replace(", ", ",\r\n\t");
    let files = [
        ("static/widgets.yaml", WIDGETS),
        ("dynamic/a.yaml", "{"),
        ("dynamic/b.json", &format!("\u{feff}{generated}")),
        ("dynamic/b.json.tmp", &generated),
    ];
    let (spec, ..) = injected(&files, &["example.com/widget=0"]).unwrap();
    assert_eq!(spec.env, ["VISIBLE_TOO=1", "VISIBLE=generated"]);
}

#[test]
fn a_field_without_a_value_is_omitted() {
    let file = "cdiVersion: 0.7.0\nkind: example.com/widget\ncontainerEdits:\ndevices:\n- name: one\n  containerEdits:
    env: [VISIBLE=one]\n    hooks:\n    mounts: null\n    deviceNodes: [{path: /dev/zero, major: null, type: null}]";
    let (spec, _, devices) = injected(&[("static/a.yaml", file)], &["example.com/widget=one"]).unwrap();
    assert_eq!(spec.env, ["VISIBLE_TOO=1", "VISIBLE=one"]);
    assert_eq!(devices.0[0].number, (1, 5));
}

#[test]
fn a_device_that_cannot_be_provided_is_an_error() {
    let error = |files: &[(&str, &str)]| injected(files, &["example.com/widget=0"]).map(drop).unwrap_err();
    let missing = "the CDI device example.com/widget=0 is not defined by any file in static or dynamic: generate the file \
                   with the vendor's tool";
    assert_eq!(error(&[]), missing);
    assert_eq!(
        error(&[("static/a.yaml", WIDGETS), ("static/b.yaml", WIDGETS)]),
        "the CDI device example.com/widget=0 is defined in both static/a.yaml and static/b.yaml: remove one definition"
    );
    for (edits, expected) in [
        (r#"{"sysctls": []}"#, "static/a.json is invalid: unknown field `sysctls`"),
        (r#"{"intelRdt": {"closID": "a"}}"#, "intelRdt and netDevices are not supported"),
        (r#"{"env": ["A"]}"#, "the variable \"A\" has no value"),
        (r#"{"hooks": [{"hookName": "before", "path": "/h"}]}"#, "\"before\" is not a kind of hook"),
        (r#"{"mounts": [{"hostPath": "/a", "containerPath": "/b"}]}"#, "mount on /b: it has no type"),
        (r#"{"deviceNodes": [{"path": "/dev/absent-widget"}]}"#, "/dev/absent-widget\": No such file"),
        (r#"{"deviceNodes": [{"path": "/dev/null", "type": "b"}]}"#, "/dev/null does not have the type \"b\""),
        (r#"{"deviceNodes": [{"path": "/dev/null", "permissions": "x"}]}"#, "invalid permissions \"x\""),
    ] {
        let error = error(&[("static/a.json", &widget(edits))]);
        assert!(error.contains(expected), "{error}");
    }
}
