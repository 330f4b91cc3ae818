//! Custom seccomp profiles.

use corten_runtime::{ExecSpec, Seccomp};

use crate::fixture::{Fixture, run};

fn profile(fixture: &Fixture, text: &str) -> Seccomp {
    let path = fixture.dir.path().join("profile.json");
    std::fs::write(&path, text).expect("written");
    Seccomp::File(path)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_profile_applies_to_the_container_and_its_exec_processes() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    // Files may be opened but not created (O_CREAT is 64). The other calls are needed only to switch users, before the
    // filter applies.
    let text = r#"{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [
        {"names": ["openat"], "action": "SCMP_ACT_ERRNO", "errnoRet": 17,
            "args": [{"index": 2, "value": 64, "valueTwo": 64, "op": "SCMP_CMP_MASKED_EQ"}]},
        {"names": ["capset", "prctl", "setgroups", "setresuid", "setresgid"], "action": "SCMP_ACT_KILL_PROCESS"}]}"#;
    for (name, user, no_new_privileges) in [("root", "", true), ("gains", "", false), ("app", "app", false)] {
        let mut spec = fixture.container(name, &["testbox", "id"]);
        (spec.seccomp, spec.no_new_privileges) = (profile(&fixture, text), no_new_privileges);
        spec.user.name = user.to_owned();
        let (code, output) = run(&fixture, &engine, &mut events, spec).await;
        assert!(code == 0 && output.contains("Seccomp:\t2"), "{name}: {output}");
        let capabilities = if user.is_empty() { "CapEff:\t00000000a80425fb" } else { "CapEff:\t0000000000000000" };
        assert!(output.contains(capabilities), "{name}: {output}");
    }
    let mut spec = fixture.container("write", &["testbox", "write", "/file", "x"]);
    spec.seccomp = profile(&fixture, text);
    let (code, output) = run(&fixture, &engine, &mut events, spec).await;
    assert!(code != 0 && output.contains("os error 17"), "{output}");
    let mut spec = fixture.container("stay", &["testbox", "sleep"]);
    spec.seccomp = profile(&fixture, text);
    engine.start_container(spec, &fixture.images).await.expect("starts");
    let command = |path: &str| {
        let args = ["testbox", "write", path, "x"].map(str::to_owned).into();
        ExecSpec { args, ..ExecSpec::default() }
    };
    let exit = engine.exec("u", "stay", command("/file")).await.expect("runs").exit.await;
    assert_ne!(exit, Ok(0), "the profile applies to exec too");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unusable_profile_is_reported() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let file = fixture.dir.path().join("profile.json");
    for (text, expected) in [
        (None, "No such file"),
        (Some("{"), "EOF while parsing"),
        (Some(r#"{"defaultAction": "SCMP_ACT_NOTIFY"}"#), "SCMP_ACT_NOTIFY is not supported"),
    ] {
        let mut spec = fixture.container("c", &["testbox", "id"]);
        spec.seccomp = text.map_or_else(|| Seccomp::File(file.clone()), |text| profile(&fixture, text));
        let error = engine.start_container(spec, &fixture.images).await.expect_err("refused");
        assert_eq!(error.reason, "CreateContainerError");
        assert!(error.message.starts_with(&format!("cannot load seccomp profile {file:?}: {expected}")), "{error}");
    }
}

/// A static i386 program that calls `unshare(0)` and exits with the resulting errno.
#[cfg(target_arch = "x86_64")]
fn i386_program() -> Vec<u8> {
    const BASE: u32 = 0x0804_8000;
    let code: [&[u8]; 6] = [
        &[0xb8, 0x36, 1, 0, 0], // mov eax, 310
        &[0x31, 0xdb],          // xor ebx, ebx
        &[0xcd, 0x80],          // int 0x80
        &[0x29, 0xc3],          // sub ebx, eax
        &[0xb8, 1, 0, 0, 0],    // mov eax, 1
        &[0xcd, 0x80],          // int 0x80
    ];
    let elf_header = [0x464c_457f, 0x01_0101, 0, 0, 0x3_0002, 1, BASE + 84, 52, 0, 0, 0x20_0034, 1, 0];
    let segment = [1, 0, BASE, BASE, 102, 102, 5, 0x1000];
    elf_header.into_iter().chain(segment).flat_map(u32::to_le_bytes).chain(code.concat()).collect()
}

#[cfg(target_arch = "x86_64")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_32_bit_program_runs_and_is_filtered() {
    use std::os::unix::fs::PermissionsExt;
    let Some(fixture) = Fixture::new() else { return };
    let program = fixture.layer.join("i386");
    std::fs::write(&program, i386_program()).expect("written");
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).expect("executable");
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let text = r#"{"defaultAction": "SCMP_ACT_ALLOW", "architectures": ["SCMP_ARCH_X86_64", "SCMP_ARCH_X86"],
        "syscalls": [{"names": ["unshare"], "action": "SCMP_ACT_ERRNO", "errnoRet": 17}]}"#;
    for (id, seccomp, errno) in [
        ("none", Seccomp::Unconfined, 0),
        ("default", Seccomp::Default, libc::EPERM),
        ("file", profile(&fixture, text), 17),
    ] {
        let mut spec = fixture.container(id, &["/i386"]);
        spec.seccomp = seccomp;
        assert_eq!(run(&fixture, &engine, &mut events, spec).await.0, errno, "{id}");
    }
}
