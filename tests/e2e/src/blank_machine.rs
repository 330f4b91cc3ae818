//! A machine without Corten and without systemd, on which a program may install files.

use std::ffi::OsString;

use corten_testkit::{Program, Sandbox};

const PREPARE: &str = r#"
    for name in etc usr var; do
        mkdir -p layers/$name layers/$name.work
        mount -t overlay -o "lowerdir=/$name,upperdir=layers/$name,workdir=layers/$name.work" overlay /$name
    done
    mkdir bin
    mount --bind bin /usr/local/bin
    [ ! -d /run/systemd ] || mount -t tmpfs empty /run/systemd
    rm -rf /etc/corten /usr/bin/corten
"#;

/// Runs a script in the sandbox's directory. Its changes to the system's directories go to `layers` there.
pub fn run(host: &Sandbox, script: &str) -> Program {
    let isolated = host.inside(["unshare", "--mount", "--propagation=slave", "env", "-C"]).args([host.dir()]);
    isolated.args(["sh", "-ec", &format!("{PREPARE}{script}")])
}

/// Returns the options that confine an installed node to the sandbox.
#[must_use]
pub fn node_options(host: &Sandbox) -> Vec<OsString> {
    let options: [(&str, OsString); 5] = [
        ("--node-name", host.node_name().into()),
        ("--cgroup-root", format!("/{}", host.name()).into()),
        ("--data-dir", host.data_dir().into()),
        ("--run-dir", host.run_dir().into()),
        ("--pod-logs-dir", host.dir().join("log/pods").into()),
    ];
    options.into_iter().flat_map(|(name, value)| [name.into(), value]).collect()
}
