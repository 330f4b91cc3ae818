//! CDI devices and their hooks, with a made-up device.

use std::fs;

use corten_runtime::{ContainerSpec, Device, PodSpec};
use serde_json::{Value, json};

use crate::fixture::{Fixture, run};

/// Sets `$root` from the bundle and `$pid` from the state, as vendors' hooks do, and records the call in `$LOG`.
const PROLOGUE: &str = r#"
set -e; state=$(cat)
field() { sed -n "s/.*\"$1\":\"\{0,1\}\([^\",]*\).*/\1/p"; }
pid=$(echo "$state" | field pid); root=$(field path < "$(echo "$state" | field bundle)/config.json")
test "$(readlink /proc/self/ns/net)" = "$NODE" && place=node || place=pod
echo "$0 $(echo "$state" | field status) $place" >> "$LOG"
"#;

fn hook(fixture: &Fixture, name: &str, script: &str) -> Value {
    let (log, node) = (fixture.dir.path().join("hooks.log"), fs::read_link("/proc/self/ns/net").expect("a namespace"));
    let env = [format!("LOG={}", log.display()), format!("NODE={}", node.display()), "PATH=/usr/bin:/bin".to_owned()];
    json!({"hookName": name, "path": "/bin/sh", "args": ["sh", "-c", format!("{PROLOGUE}{script}"), name], "env": env})
}

fn calls(fixture: &Fixture) -> Vec<String> {
    fs::read_to_string(fixture.dir.path().join("hooks.log")).unwrap_or_default().lines().map(str::to_owned).collect()
}

/// Defines the device, and returns a container that has it.
fn with_device(fixture: &Fixture, id: &str, args: &[&str], edits: &Value) -> ContainerSpec {
    let devices = json!([{"name": id, "containerEdits": edits}]);
    let file = json!({"cdiVersion": "1.1.0", "kind": "example.com/widget", "devices": devices});
    let dir = &fixture.config.cdi_dirs[0];
    fs::create_dir_all(dir).expect("created");
    fs::write(dir.join(format!("{id}.json")), file.to_string()).expect("written");
    ContainerSpec { devices: vec![Device::cdi(&format!("example.com/widget={id}"))], ..fixture.container(id, args) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hooks_see_the_host_and_the_mounts_and_their_changes_last() {
    let Some(fixture) = Fixture::new() else { return };
    let library = fixture.dir.path().join("library");
    fs::write(&library, "driver\n").unwrap();
    let engine = fixture.engine().await;
    let mut events = engine.events();
    let prepare = format!(
        "ln -s lib.so.1 $root/lib/lib.so; test -c $root/dev/widget; touch $root/bound; mount --bind {} $root/bound",
        library.display()
    );
    let edits = json!({
        "deviceNodes": [{"path": "/dev/widget", "hostPath": "/dev/null"}],
        "mounts": [
            {"hostPath": library, "containerPath": "/lib/lib.so.1", "options": ["ro", "nosuid", "rbind"]},
            {"hostPath": "tmpfs", "containerPath": "/scratch", "type": "tmpfs", "options": ["size=1m", "mode=1777"]},
        ],
        "hooks": [
            hook(&fixture, "poststop", ""),
            hook(&fixture, "poststart", "exit 1"),
            {"hookName": "startContainer", "path": "/testbox", "args": ["testbox", "write", "/scratch/note", "started"]},
            hook(&fixture, "createContainer", &prepare),
            hook(&fixture, "createRuntime", "grep -q driver /proc/$pid/root$root/lib/lib.so.1"),
            hook(&fixture, "prestart", ""),
        ],
    });
    let pods = [
        Fixture::pod("plain"),
        PodSpec { share_pid: true, ..Fixture::pod("shared") },
        PodSpec { user_namespace: true, ..Fixture::pod("mapped") },
    ];
    for pod in pods {
        let id = pod.uid.clone();
        engine.create_pod(pod).await.expect("a pod");
        let args = ["testbox", "cat", "/lib/lib.so", "/bound", "/dev/widget", "/scratch/note"];
        let spec =
            ContainerSpec { pod_uid: id.clone(), read_only_root: true, ..with_device(&fixture, &id, &args, &edits) };
        assert_eq!(run(&fixture, &engine, &mut events, spec).await, (0, "driver\ndriver\nstarted".to_owned()), "{id}");
        let expected = [
            "prestart creating node",
            "createRuntime creating node",
            "createContainer creating pod",
            "poststart running node",
            "poststop stopped node",
        ];
        assert_eq!(calls(&fixture), expected, "{id}");
        fs::remove_file(fixture.dir.path().join("hooks.log")).unwrap();
    }
    // The host's root is gone again when the command runs.
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let mut mounts = Vec::new();
    for (id, edits) in [("hooked", json!({"hooks": [hook(&fixture, "createContainer", "")]})), ("bare", json!({}))] {
        let spec = with_device(&fixture, id, &["testbox", "cat", "/proc/self/mounts"], &edits);
        let (_, output) = run(&fixture, &engine, &mut events, spec).await;
        let mut targets: Vec<String> =
            output.lines().filter_map(|line| Some(line.split(' ').nth(1)?.to_owned())).collect();
        targets.sort();
        mounts.push(targets);
    }
    assert!(mounts[0].contains(&"/proc".to_owned()), "{mounts:?}");
    assert_eq!(mounts[0], mounts[1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hooks_need_not_read_their_state() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    // Whether a hook exits before its state is written is a race, which one of many is likely to win.
    let mut hooks = vec![json!({"hookName": "startContainer", "path": "/testbox", "args": ["testbox", "echo"]}); 300];
    hooks.extend(vec![json!({"hookName": "createRuntime", "path": "/bin/true"}); 300]);
    hooks.push(hook(&fixture, "createRuntime", ""));
    let spec = with_device(&fixture, "c", &["testbox", "echo", "ran"], &json!({"hooks": hooks}));
    assert_eq!(run(&fixture, &engine, &mut events, spec).await.0, 0);
    assert_eq!(calls(&fixture), ["createRuntime creating node"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_container_does_not_start_if_its_hooks_are_interrupted() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let edits = json!({"hooks": [hook(&fixture, "createRuntime", "kill -9 $PPID")]});
    let spec = with_device(&fixture, "c", &["testbox", "echo", "ran"], &edits);
    let error = engine.start_container(spec, &fixture.images).await.expect_err("the hooks did not finish");
    assert!(error.message.contains("was killed"), "{}", error.message);
    assert_eq!(fixture.output("c"), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hook_that_fails_or_hangs_prevents_the_start() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let mut slow = hook(&fixture, "createContainer", "exec sleep 30");
    slow["timeout"] = 1.into();
    for (id, failing, expected) in [
        ("host", hook(&fixture, "createRuntime", "echo no driver >&2; exit 3"), "exit status: 3: no driver"),
        ("inside", hook(&fixture, "createContainer", "echo no link >&2; exit 4"), "exit status: 4: no link"),
        ("slow", slow, "timed out after 1 s"),
    ] {
        let edits = json!({"hooks": [failing, hook(&fixture, "poststop", "")]});
        let spec = with_device(&fixture, id, &["testbox", "echo", "ran"], &edits);
        let error = engine.start_container(spec, &fixture.images).await.expect_err("the hook fails");
        assert_eq!(
            (&*error.reason, error.message),
            (
                "CreateContainerError",
                corten_spec::Hint::NodeSetup.after(&format!("the hook /bin/sh failed: {expected}"))
            )
        );
        assert_eq!(fixture.output(id), "");
        assert_eq!(calls(&fixture).pop().as_deref(), Some("poststop stopped node"), "{id}");
    }
}
