use super::settings::shares_of_weight;
use super::*;

/// Creates fake hierarchies made of regular files.
pub(super) fn fake(mounts: &[(&str, &str, &str)]) -> (tempfile::TempDir, Cgroups) {
    let dir = tempfile::tempdir().expect("a directory");
    let mut lines = String::new();
    for (mount, kind, options) in mounts {
        let mount = dir.path().join(mount);
        fs::create_dir_all(&mount).expect("created");
        lines.push_str(&format!("30 20 0:25 / {} rw - {kind} cgroup {options}\n", mount.display()));
    }
    let cgroups = Cgroups::new(mountinfo::parse(lines.as_bytes()), Path::new("/corten"));
    (dir, cgroups)
}

const LIMITS: Resources = Resources {
    cpu_shares: Some(512),
    cpu_quota: Some(50_000),
    memory_limit: Some(1 << 20),
    memory_high: Some(900_000),
    memory_min: None,
    memory_low: None,
    pids_limit: Some(7),
    cpuset: None,
    huge_pages: Vec::new(),
};

#[test]
fn version_1_gets_each_limit_in_its_controller() {
    let (dir, cgroups) =
        fake(&[("cpu", "cgroup", "rw,cpu"), ("memory", "cgroup", "rw,memory"), ("pids", "cgroup", "rw,pids")]);
    let path = cgroups.pod("Burstable", "u");
    let procs = cgroups.create(&path, &LIMITS).expect("created");
    assert_eq!(procs.len(), 3);
    let read = |file: &str| fs::read_to_string(dir.path().join(file)).expect("written");
    assert_eq!(read("cpu/corten/pods/burstable/podu/cpu.shares"), "512");
    assert_eq!(read("cpu/corten/pods/burstable/podu/cpu.cfs_quota_us"), "50000");
    assert_eq!(read("memory/corten/pods/burstable/podu/memory.limit_in_bytes"), "1048576");
    assert_eq!(read("pids/corten/pods/burstable/podu/pids.max"), "7");
}

#[test]
fn memory_updates_are_ordered_and_never_go_below_usage() {
    let (dir, cgroups) = fake(&[("memory", "cgroup", "rw,memory")]);
    let path = cgroups.pod("Burstable", "u");
    cgroups.create(&path, &LIMITS).expect("created");
    let cgroup_dir = dir.path().join("memory").join(&path);
    fs::write(cgroup_dir.join("memory.memsw.limit_in_bytes"), "1048576").expect("written");
    let files = |limit: i64| -> Vec<&str> {
        let resources = Resources { memory_limit: Some(limit), ..Resources::default() };
        settings_v1(&cgroup_dir, &["memory".to_owned()], &resources).into_iter().map(|(file, _)| file).collect()
    };
    assert_eq!(files(2 << 20), ["memory.memsw.limit_in_bytes", "memory.limit_in_bytes"]);
    assert_eq!(files(1 << 19), ["memory.limit_in_bytes", "memory.memsw.limit_in_bytes"]);
    fs::write(cgroup_dir.join("memory.usage_in_bytes"), "700000").expect("written");
    let update = |limit| cgroups.update(&path, &Resources { memory_limit: Some(limit), ..Resources::default() });
    assert!(update(600_000).is_err());
    update(800_000).expect("the limit is above usage");
    assert_eq!(fs::read_to_string(cgroup_dir.join("memory.limit_in_bytes")).expect("written"), "800000");
}

#[test]
fn limits_can_be_removed() {
    let none = Resources {
        cpu_quota: Some(-1),
        memory_limit: Some(-1),
        memory_high: Some(-1),
        pids_limit: Some(-1),
        ..Resources::default()
    };
    let lines = |settings: Settings| -> Vec<String> {
        settings.into_iter().map(|(file, value)| format!("{file}={value}")).collect()
    };
    let dir = tempfile::tempdir().expect("a directory");
    for (file, text) in [
        ("memory.memsw.limit_in_bytes", "1048576"),
        ("memory.swap.max", "0"),
        ("cgroup.controllers", "cpu memory pids"),
    ] {
        fs::write(dir.path().join(file), text).expect("written");
    }
    let controllers = ["cpu", "memory", "pids"].map(str::to_owned);
    assert_eq!(
        lines(settings_v1(dir.path(), &controllers, &none)),
        [
            "cpu.cfs_period_us=100000",
            "cpu.cfs_quota_us=-1",
            "memory.memsw.limit_in_bytes=-1",
            "memory.limit_in_bytes=-1",
            "pids.max=max",
        ]
    );
    assert_eq!(
        lines(settings_v2(dir.path(), &none)),
        ["cpu.max=max 100000", "memory.max=max", "memory.swap.max=max", "memory.high=max", "pids.max=max",]
    );
    let (_dir, cgroups) = fake(&[("memory", "cgroup", "rw,memory")]);
    let path = cgroups.pod("Burstable", "u");
    let cgroup_dir = cgroups.hierarchies[0].mount_point().join(&path);
    cgroups.create(&path, &LIMITS).expect("created");
    fs::write(cgroup_dir.join("memory.usage_in_bytes"), "700000").expect("written");
    cgroups.update(&path, &none).expect("removing a limit ignores usage");
}

#[test]
fn version_2_gets_the_limits_it_controls() {
    let (dir, cgroups) = fake(&[("unified", "cgroup2", "rw")]);
    let path = cgroups.pod("Guaranteed", "u");
    let cgroup_dir = dir.path().join("unified").join(&path);
    fs::create_dir_all(&cgroup_dir).expect("created");
    fs::write(cgroup_dir.join("cgroup.controllers"), "cpu memory").expect("written");
    cgroups.create(&path, &LIMITS).expect("created");
    let read = |file: &str| fs::read_to_string(cgroup_dir.join(file)).ok();
    assert_eq!(read("cpu.max").as_deref(), Some("50000 100000"));
    assert_eq!(read("cpu.weight").as_deref(), Some("59"));
    assert_eq!(read("memory.max").as_deref(), Some("1048576"));
    assert_eq!(read("memory.high").as_deref(), Some("900000"));
    assert_eq!(read("pids.max"), None, "the pids controller is not available");
}

#[test]
fn processes_move_to_a_leaf_before_controllers_are_enabled() {
    let (dir, cgroups) = fake(&[("unified", "cgroup2", "rw")]);
    let top = dir.path().join("unified");
    for (file, text) in [("cgroup.controllers", "memory hugetlb"), ("cgroup.procs", "1\n7\n")] {
        fs::write(top.join(file), text).expect("written");
    }
    let path = cgroups.pod("Burstable", "u");
    cgroups.create(&path, &LIMITS).expect("created");
    assert!(!top.join("init").exists(), "the real root may have processes");
    fs::write(top.join("cgroup.type"), "domain").expect("written");
    fs::remove_file(top.join("cgroup.subtree_control")).expect("it was written");
    cgroups.create(Path::new("corten"), &LIMITS).expect("created");
    assert_eq!(fs::read_to_string(top.join("init/cgroup.procs")).expect("moved"), "7");
    assert_eq!(fs::read_to_string(top.join("cgroup.subtree_control")).expect("written"), "+memory");
}

#[test]
fn processes_in_foreign_ancestors_are_not_moved() {
    let (dir, cgroups) = fake(&[("unified", "cgroup2", "rw")]);
    let cgroups = cgroups.with_foreign_ancestors();
    // Give the parent processes and a memory controller, then create a child.
    let is_emptied_for = |parent: &str, child: &str| {
        let parent = dir.path().join(parent);
        for (file, text) in [("cgroup.type", "domain"), ("cgroup.controllers", "memory"), ("cgroup.procs", "7\n")] {
            fs::write(parent.join(file), text).expect("written");
        }
        cgroups.create(Path::new(child), &LIMITS).expect("created");
        parent.join("init").exists()
    };
    assert!(!is_emptied_for("unified", "corten"));
    assert!(is_emptied_for("unified/corten", "corten/container"), "the root belongs to the caller");
}

#[test]
fn a_root_that_covers_the_whole_host_is_rejected() {
    for root in ["", "/", ".", "/.", "/..", "a/../..", "/../a"] {
        assert!(Cgroups::find(Path::new(root)).is_err(), "{root:?}");
    }
    for root in ["/corten", "corten", "/a/b"] {
        assert!(Cgroups::find(Path::new(root)).is_ok(), "{root:?}");
    }
}

#[test]
fn version_1_lists_the_devices_that_are_allowed() {
    let (dir, cgroups) = fake(&[("devices", "cgroup", "rw,devices")]);
    let path = cgroups.pod("Burstable", "u");
    cgroups.create(&path, &LIMITS).expect("created");
    assert!(cgroups.restrict_devices(&path, &[]));
    let read = |file: &str| fs::read_to_string(dir.path().join("devices").join(&path).join(file)).expect("written");
    assert_eq!((read("devices.deny"), read("devices.allow")), ("a".to_owned(), "c 136:* rwm".to_owned()));
    let disk = AllowedDevice { is_block: true, number: (8, 1), access: "rw".to_owned() };
    assert!(cgroups.restrict_devices(&path, &[disk]));
    assert_eq!(read("devices.allow"), "b 8:1 rw");
    let (_dir, none) = fake(&[("cpu", "cgroup", "rw,cpu")]);
    assert!(!none.restrict_devices(&path, &[]));
}

#[test]
fn weights_span_the_range() {
    assert_eq!([0, 2, 3, 102, 1024, 262_143, 262_144].map(weight), [1, 1, 2, 17, 100, 10_000, 10_000]);
    assert!((1..=10_000).all(|value| weight(shares_of_weight(value)) == value));
}

#[test]
fn a_process_is_in_a_pod_of_this_engine_only() {
    let (_dir, cgroups) = fake(&[]);
    for (membership, expected) in [
        ("0::/corten/pods/burstable/pod1/a", Some("1")),
        ("2:rdma:/\n1:cpu:/corten/pods/besteffort/pod1/a/corten/pods/besteffort/pod2", Some("1")),
        ("0::/corten/pods/docker/pods/besteffort/pod1/a", None),
        ("0::/other-corten/pods/besteffort/pod1/a", None),
    ] {
        assert_eq!(cgroups.pod_in(membership).as_deref(), expected, "{membership}");
    }
}
