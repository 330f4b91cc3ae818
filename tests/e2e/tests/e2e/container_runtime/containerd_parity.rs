//! Runs the same containers with corten's runtime and with containerd, and compares what they see.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use corten_e2e::cluster::{create_pod, kubectl};
use corten_testkit::{Program, Sandbox};
use serde_json::{Value, json};

use super::Containerd;

const IMAGE: &str = "localhost/volumes:v1";

#[test]
fn image_volumes_and_terminals_match() -> Result<()> {
    let container = json!({
        "args": ["stat", "/data", "/data/seed", "/data/inner", "/absent", "/replaced", "/dev/stdin", "/dev/console"],
        "tty": true, "stdin": true,
        "volumeMounts": [{"name": "empty", "mountPath": "/replaced"}, {"name": "empty", "mountPath": "/data/inner"}],
        "securityContext": {"readOnlyRootFilesystem": true, "runAsUser": 999},
    });
    let Some([ours, theirs]) = logs_with_both(vec![container])? else { return Ok(()) };
    assert_eq!(ours, theirs);
    assert!(ours[0].contains("/data 40750 999:998 rw") && ours[0].contains("/dev/pts/0 20620 999:5"), "{ours:?}");
    Ok(())
}

#[test]
fn the_default_seccomp_profile_matches() -> Result<()> {
    // Corten follows containerd 2, which differs from 1.6 in these calls. Only AF_VSOCK sockets are refused.
    const NOW_REFUSED: [&str; 4] = ["io_uring_enter", "io_uring_register", "io_uring_setup", "socket"];
    const NOW_ALLOWED: [(&str, &str); 3] =
        [("name_to_handle_at", "SYS_ADMIN"), ("process_vm_readv", "SYS_PTRACE"), ("process_vm_writev", "SYS_PTRACE")];
    let capabilities: Vec<&str> =
        "CHOWN BPF DAC_READ_SEARCH PERFMON SYSLOG SYS_ADMIN SYS_BOOT SYS_CHROOT SYS_MODULE SYS_NICE
        SYS_PACCT SYS_PTRACE SYS_RAWIO SYS_TIME SYS_TTY_CONFIG"
            .split_whitespace()
            .collect();
    // 449 is the newest call that containerd 1.6 knows.
    let container = |name| {
        json!({"args": ["seccomp", "449"], "securityContext": {
        "seccompProfile": {"type": "RuntimeDefault"}, "capabilities": {"drop": ["ALL"], "add": [name]}}})
    };
    let Some([ours, theirs]) = logs_with_both(capabilities.iter().map(container).collect())? else { return Ok(()) };
    for ((ours, theirs), capability) in ours.iter().zip(&theirs).zip(capabilities) {
        let allowed = NOW_ALLOWED.iter().filter(|(_, needed)| *needed != capability).map(|(name, _)| *name);
        for bits in ["64", "32"] {
            assert_eq!(only_in(ours, theirs, bits), NOW_REFUSED.into(), "{capability}, {bits} bits");
            assert_eq!(only_in(theirs, ours, bits), allowed.clone().collect(), "{capability}, {bits} bits");
        }
    }
    Ok(())
}

/// Names of the calls that one `testbox seccomp` listing refuses and the other does not.
fn only_in(one: &str, other: &str, bits: &str) -> BTreeSet<&'static str> {
    let other: BTreeSet<&str> = other.lines().collect();
    let name = |line: &str| {
        let number = line.strip_prefix(bits)?.split_whitespace().next()?.parse().ok()?;
        Some(if bits == "64" {
            syscalls::Sysno::new(number)?.name()
        } else {
            syscalls::x86::Sysno::new(number)?.name()
        })
    };
    one.lines().filter(|line| !other.contains(line)).filter_map(name).collect()
}

#[test]
fn the_default_app_armor_profile_compiles_and_has_containerds_rules() -> Result<()> {
    let Some(programs) = Sandbox::tool("CORTEN_CONTAINERD") else { return Ok(()) };
    let profile = corten_runtime::default_app_armor_profile();
    let parser = programs.join("bin/apparmor_parser").canonicalize()?;
    let policy = parser.with_file_name("../etc/apparmor.d");
    Program::new([&parser])
        .args(["--skip-kernel-load", "--skip-cache"])
        .args([Path::new("--base"), &policy, Path::new("--features-file"), &policy.join("abi/3.0")])
        .input(&*profile)
        .run()?;
    // containerd prints its profile nowhere, but holds the template as text.
    let template =
        Program::new(["sed", "-n", "/^profile {{.Name}}/,/^}/p"]).args([programs.join("bin/containerd")]).run()?;
    let rules = |text: &str| -> BTreeSet<String> {
        let lines = text.lines().filter_map(|line| line.strip_prefix("  ")?.split('#').next()).map(str::trim);
        lines
            .filter(|rule| rule.ends_with(',') && !rule.contains("peer="))
            .map(|rule| rule.replace("@{PROC}", "/proc"))
            .collect()
    };
    let mut expected = rules(&template);
    // Added in later versions.
    expected.insert("deny /sys/devices/virtual/powercap/** rwklx,".to_owned());
    assert_eq!(rules(&profile), expected);
    Ok(())
}

/// Runs the containers to completion. Returns their logs under corten's runtime and under containerd.
fn logs_with_both(mut containers: Vec<Value>) -> Result<Option<[Vec<String>; 2]>> {
    let (Some(ours), Some(theirs)) = (Sandbox::new(), Sandbox::new()) else { return Ok(None) };
    let Some(programs) = Sandbox::tool("CORTEN_CONTAINERD") else { return Ok(None) };
    let image = build_image(&ours)?;
    ours.corten_image(["import"]).args([&image, Path::new("--data-dir"), &ours.data_dir()]).run()?;
    ours.start()?;
    let containerd = Containerd::new(&theirs, programs)?;
    containerd.ctr(&["images", "import", image.to_str().context("a path")?])?;
    super::start(&theirs, &containerd)?;
    for (index, container) in containers.iter_mut().enumerate() {
        (container["name"], container["image"]) = (format!("c{index}").into(), IMAGE.into());
    }
    let spec =
        json!({"restartPolicy": "Never", "containers": containers, "volumes": [{"name": "empty", "emptyDir": {}}]});
    let logs = |sandbox: &Sandbox| -> Result<Vec<String>> {
        kubectl(sandbox, &["create", "namespace", "demo"])?;
        create_pod(sandbox, "probe", &spec)?;
        kubectl(sandbox, &["wait", "--for=jsonpath={.status.phase}=Succeeded", "pod/probe", "--timeout=55s"])
            .with_context(|| kubectl(sandbox, &["describe", "pod/probe"]).unwrap_or_default())?;
        let links = fs::read_dir(sandbox.dir().join("log/containers"))?.flatten();
        assert_eq!(links.filter(|link| link.path().is_file()).count(), containers.len(), "links for log collectors");
        let logs = (0..containers.len())
            .map(|index| kubectl(sandbox, &["logs", "probe", "-c", &format!("c{index}")]))
            .collect();
        // While containerd still runs.
        kubectl(sandbox, &["delete", "pod/probe"])?;
        logs
    };
    Ok(Some([logs(&ours)?, logs(&theirs)?]))
}

/// A docker archive of the test application with `VOLUME`s.
fn build_image(sandbox: &Sandbox) -> Result<PathBuf> {
    let directory = sandbox.dir().join("image");
    let data = directory.join("root/data");
    fs::create_dir_all(&data)?;
    fs::copy(sandbox.testbox_program(), directory.join("root/testbox"))?;
    fs::write(data.join("seed"), "seed")?;
    chown(&data, Some(999), Some(998))?;
    fs::set_permissions(&data, fs::Permissions::from_mode(0o750))?;
    let run = |args: &[&str]| Program::new(["env", "-C"]).args([&directory]).args(args).run();
    run(&["tar", "-cf", "layer.tar", "-C", "root", "data", "testbox"])?;
    let digest = format!("sha256:{:.64}", run(&["sha256sum", "layer.tar"])?);
    let config = json!({"architecture": "amd64", "os": "linux", "rootfs": {"type": "layers", "diff_ids": [digest]},
        "config": {"Entrypoint": ["/testbox"], "Volumes": {"/data/": {}, "/absent": {}, "/replaced": {}}}});
    fs::write(directory.join("config.json"), config.to_string())?;
    let manifest = json!([{"Config": "config.json", "RepoTags": [IMAGE], "Layers": ["layer.tar"]}]);
    fs::write(directory.join("manifest.json"), manifest.to_string())?;
    run(&["tar", "-cf", "image.tar", "config.json", "layer.tar", "manifest.json"])?;
    Ok(directory.join("image.tar"))
}
