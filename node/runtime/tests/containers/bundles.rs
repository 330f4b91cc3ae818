//! OCI bundles, run as containerd and podman do: with no engine and no process between a container and its caller.

use std::io::{IoSliceMut, Read};
use std::mem::MaybeUninit;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use corten_runtime::oci::{Bundles, ExecRequest, ProcessOptions, Status};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::{Pid, WaitOptions, getpid, set_child_subreaper, waitpid};
use serde_json::{Value, json};

use crate::fixture::Fixture;

const ID: &str = "one";

/// A testbox bundle and the state directory of its container.
struct Bundle {
    fixture: Fixture,
    bundles: Bundles,
    dir: PathBuf,
}

impl Bundle {
    /// Returns `None` where containers cannot be created. `process` is merged into the process section of the default
    /// `config.json`, and `top` into its top level.
    fn new(args: &[&str], process: Value, top: Value) -> Option<Self> {
        let fixture = Fixture::new()?;
        // After `create`, a container is reparented to the nearest subreaper.
        set_child_subreaper(Some(getpid())).expect("a subreaper");
        let mount = |target: &str, kind: &str, options: &[&str]| json!({"destination": target, "type": kind, "source": kind, "options": options});
        let namespaces = ["pid", "network", "ipc", "uts", "mount", "cgroup"].map(|kind| json!({ "type": kind }));
        let mut config = json!({
            "ociVersion": "1.0.2",
            "root": {"path": fixture.layer},
            "process": {"args": args, "cwd": "/", "env": ["PATH=/"], "user": {"uid": 0, "gid": 0}},
            "mounts": [
                mount("/proc", "proc", &["nosuid", "noexec", "nodev"]),
                mount("/dev", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
                mount("/dev/pts", "devpts", &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"]),
                mount("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]),
                mount("/sys", "sysfs", &["nosuid", "noexec", "nodev", "ro"]),
                mount("/sys/fs/cgroup", "cgroup", &["nosuid", "noexec", "nodev", "ro"]),
            ],
            "linux": {
                "cgroupsPath": fixture.config.cgroup_root.join(ID),
                "resources": {"devices": [{"allow": false, "access": "rwm"}], "memory": {"limit": 64 << 20}},
                "namespaces": namespaces,
                "maskedPaths": ["/proc/version", "/proc/none"], "readonlyPaths": ["/proc/sys"],
            },
        });
        let extend = |to: &mut Value, from: Value| {
            let Value::Object(from) = from else { panic!("no object") };
            to.as_object_mut().expect("an object").extend(from);
        };
        extend(&mut config["process"], process);
        extend(&mut config, top);
        let dir = fixture.dir.path().join("bundle");
        std::fs::create_dir_all(&dir).expect("created");
        std::fs::write(dir.join("config.json"), config.to_string()).expect("written");
        let bundles = Bundles::new(&fixture.dir.path().join("records"), false);
        Some(Self { fixture, bundles, dir })
    }

    fn create(&self, options: ProcessOptions) -> i32 {
        self.bundles.create(ID, &self.dir, options).expect("a container")
    }

    fn status(&self) -> Status {
        self.bundles.state(ID).expect("a state").status
    }

    /// Reads a file in the container's root.
    fn file(&self, name: &str) -> Option<String> {
        std::fs::read_to_string(self.fixture.layer.join(name)).ok()
    }
}

impl Drop for Bundle {
    fn drop(&mut self) {
        if let Err(error) = self.bundles.delete(ID, true) {
            eprintln!("cannot delete the container: {error}");
        }
    }
}

/// Reaps a reparented process and returns its exit code.
fn wait(pid: i32) -> Option<i32> {
    let (_, status) = waitpid(Pid::from_raw(pid), WaitOptions::empty()).expect("a child").expect("an end");
    status.exit_status()
}

#[test]
fn a_bundle_is_created_started_and_deleted() {
    let Some(bundle) = Bundle::new(&["testbox", "write", "/out", "done"], json!({}), json!({})) else { return };
    let bundles = &bundle.bundles;
    let pid = bundle.create(ProcessOptions::default());
    let state = bundles.state(ID).expect("a state");
    assert_eq!((state.status, state.pid, state.bundle.as_path()), (Status::Created, pid, bundle.dir.as_path()));
    assert_eq!(bundle.file("out"), None, "it waits");
    let again = bundles.create(ID, &bundle.dir, ProcessOptions::default()).expect_err("it is there");
    assert_eq!(again, "container with given ID already exists");
    bundles.start(ID).expect("started");
    assert_eq!(wait(pid), Some(0));
    assert_eq!((bundle.file("out").as_deref(), bundle.status()), (Some("done"), Status::Stopped));
    assert_eq!(bundles.kill(ID, 15, false), Err("container not running".to_owned()));
    assert_eq!(bundles.start(ID), Err("cannot start a container that has stopped".to_owned()));
    bundles.delete(ID, false).expect("deleted");
    assert_eq!(bundles.state(ID), Err("container does not exist".to_owned()));
}

#[test]
fn create_fails_for_a_missing_executable() {
    let Some(bundle) = Bundle::new(&["nothing"], json!({}), json!({})) else { return };
    let why = bundle.bundles.create(ID, &bundle.dir, ProcessOptions::default()).expect_err("no such program");
    assert_eq!(why, "exec: \"nothing\": executable file not found in $PATH");
    assert!(bundle.bundles.list().is_empty());
}

#[test]
fn masking_rejects_a_symlinked_dev_null() {
    let mounts = json!([{"destination": "/proc", "type": "proc", "source": "proc"}]);
    let Some(bundle) = Bundle::new(&["testbox", "sleep"], json!({}), json!({ "mounts": mounts })) else { return };
    let null = bundle.fixture.layer.join("dev/null");
    std::fs::create_dir_all(null.parent().expect("a directory")).expect("created");
    std::os::unix::fs::symlink("/proc/sys/kernel/core_pattern", &null).expect("linked");
    let why = bundle.bundles.create(ID, &bundle.dir, ProcessOptions::default()).expect_err("refused");
    assert_eq!(why, "cannot mask /proc/version: /dev/null is not the device 1:3");
}

#[test]
fn a_process_gets_its_user_and_sends_its_terminal_to_the_console_socket() {
    let process = json!({
        "terminal": true, "user": {"uid": 5, "gid": 6, "additionalGids": [7]}, "noNewPrivileges": true,
        "capabilities": {"bounding": ["CAP_KILL", "CAP_CHOWN"], "effective": ["CAP_KILL"], "permitted": ["CAP_KILL"],
            "inheritable": ["CAP_KILL"], "ambient": ["CAP_KILL"]},
    });
    let Some(bundle) = Bundle::new(&["/testbox", "id"], process, json!({"hostname": "inside"})) else { return };
    assert!(
        bundle
            .bundles
            .create(ID, &bundle.dir, ProcessOptions::default())
            .is_err_and(|why| why.contains("console-socket"))
    );
    let console = bundle.fixture.dir.path().join("console");
    let listener = UnixListener::bind(&console).expect("listens");
    let pid = bundle.create(ProcessOptions { console: Some(console), ..ProcessOptions::default() });
    let (stream, _) = listener.accept().expect("a caller");
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut name = [0; 64];
    let message = recvmsg(&stream, &mut [IoSliceMut::new(&mut name)], &mut control, RecvFlags::CMSG_CLOEXEC);
    assert!(message.expect("a message").bytes > 0);
    let mut terminals = control.drain().filter_map(|ancillary| match ancillary {
        RecvAncillaryMessage::ScmRights(mut rights) => rights.next(),
        _ => None,
    });
    let mut terminal = std::fs::File::from(terminals.next().expect("a terminal"));
    bundle.bundles.start(ID).expect("started");
    assert_eq!(wait(pid), Some(0));
    let mut output = Vec::new();
    // Reading a terminal whose slave is closed returns EIO.
    let _ = terminal.read_to_end(&mut output);
    let output = String::from_utf8_lossy(&output).replace('\t', " ");
    for line in
        ["Uid: 5 5 5 5", "Gid: 6 6 6 6", "CapEff: 0000000000000020", "CapBnd: 0000000000000021", "NoNewPrivs: 1"]
    {
        assert!(output.contains(line), "{line} is not in {output}");
    }
}

#[test]
fn hooks_run_at_their_stages() {
    let Some(bundle) = Bundle::new(&["testbox", "write", "/out", "done"], json!({}), json!({})) else { return };
    let log = bundle.fixture.dir.path().join("hooks");
    let logging_hook = |stage: &str| {
        let script = format!("read -r state; echo \"{stage} ${{state%%,*}}\" >> {}", log.display());
        json!([{"path": "/bin/sh", "args": ["sh", "-c", script], "env": ["PATH=/bin:/usr/bin"], "timeout": 10}])
    };
    // Failures of `poststart` and `poststop` hooks are ignored.
    let late = |stage: &str| json!([{"path": "/bin/false"}, logging_hook(stage)[0]]);
    let hooks = json!({
        "prestart": logging_hook("prestart"), "createRuntime": logging_hook("createRuntime"), "createContainer": logging_hook("createContainer"),
        "startContainer": [{"path": "/testbox", "args": ["testbox", "write", "/hooked", "x"]}],
        "poststart": late("poststart"), "poststop": late("poststop"),
    });
    let path = bundle.dir.join("config.json");
    let mut config: Value = serde_json::from_slice(&std::fs::read(&path).expect("read")).expect("JSON");
    config["hooks"] = hooks;
    std::fs::write(&path, config.to_string()).expect("written");
    let stages = || -> Vec<String> {
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        text.lines().filter_map(|line| line.split_once(' ').map(|(stage, _)| stage.to_owned())).collect()
    };
    let pid = bundle.create(ProcessOptions::default());
    assert_eq!(stages(), ["prestart", "createRuntime", "createContainer"]);
    assert_eq!(bundle.file("hooked"), None);
    bundle.bundles.start(ID).expect("started");
    assert_eq!((wait(pid), bundle.file("hooked").as_deref()), (Some(0), Some("x")));
    bundle.bundles.delete(ID, false).expect("deleted");
    assert_eq!(stages()[3..], ["poststart", "poststop"]);

    // A failed create hook leaves nothing behind.
    config["hooks"] = json!({"createRuntime": [{"path": "/bin/sh", "args": ["sh", "-c", "echo no room >&2; exit 3"]}]});
    std::fs::write(&path, config.to_string()).expect("written");
    let why = bundle.bundles.create(ID, &bundle.dir, ProcessOptions::default()).expect_err("refused");
    assert!(why.contains("no room"), "{why}");
    assert!(bundle.bundles.list().is_empty());
}

#[test]
fn a_container_supports_exec_pause_and_update() {
    let Some(bundle) = Bundle::new(&["testbox", "sleep"], json!({}), json!({})) else { return };
    let bundles = &bundle.bundles;
    let first = bundle.create(ProcessOptions::default());
    bundles.start(ID).expect("started");
    let like = |args: &[&str]| ExecRequest::Overrides {
        args: args.iter().map(|&word| word.to_owned()).collect(),
        env: Vec::new(),
        cwd: None,
        user: None,
        tty: false,
    };
    let pid =
        bundles.exec(ID, like(&["testbox", "write", "/from-exec", "x"]), ProcessOptions::default()).expect("runs");
    assert_eq!((wait(pid), bundle.file("from-exec").as_deref()), (Some(0), Some("x")));
    let whole = json!({"args": ["/testbox", "exit", "7"], "cwd": "/", "user": {"uid": 5, "gid": 5}}).to_string();
    let pid = bundles.exec(ID, ExecRequest::Spec(whole.into_bytes()), ProcessOptions::default()).expect("runs");
    assert_eq!(wait(pid), Some(7));
    let why = bundles.exec(ID, like(&["nothing"]), ProcessOptions::default()).expect_err("no such program");
    assert_eq!(why, "exec failed: exec: \"nothing\": executable file not found in $PATH");

    assert_eq!(bundles.processes(ID), Ok(vec![first]));
    bundles.pause(ID, true).expect("paused");
    assert_eq!(bundle.status(), Status::Paused);
    bundles.pause(ID, false).expect("resumed");
    bundles.update(ID, json!({"memory": {"limit": 32 << 20}}).to_string().as_bytes()).expect("changed");
    let refused = bundles.delete(ID, false).expect_err("it runs");
    assert_eq!(refused, format!("cannot delete container {ID} that is not stopped: running"));
    bundles.kill(ID, 9, false).expect("killed");
    assert_eq!(wait(first), None);
    assert_eq!(bundle.status(), Status::Stopped);
    assert!(!Path::new("/proc").join(first.to_string()).exists());
}
