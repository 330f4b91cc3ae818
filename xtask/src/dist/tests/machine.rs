//! A machine to install on: namespaces in which /usr, /etc and /var can change without affecting this one.

use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, ensure};

use super::Publisher;
use crate::run::{Background, wait_for};

/// It has systemd's directory, a `systemctl` that records its calls, and a dpkg database that lists only libc6.
const SETUP: &str = r#"
    mkdir layers
    mount -t tmpfs layers layers
    for name in usr etc var; do
        mkdir layers/$name layers/$name.work
        mount -t overlay -o "lowerdir=/$name,upperdir=layers/$name,workdir=layers/$name.work" overlay /$name
    done
    for directory in /run /usr/local/bin /var/lib/dpkg /var/tmp; do mount -t tmpfs empty $directory; done
    rm -rf /etc/corten /usr/bin/corten /usr/bin/systemctl /etc/dpkg/dpkg.cfg.d
    mkdir -p /run/systemd/system /var/lib/dpkg/info /var/lib/dpkg/updates
    printf '%s\n' 'Package: libc6' 'Status: install ok installed' 'Version: 9' 'Maintainer: -' 'Description: -' \
        "Architecture: $(dpkg --print-architecture)" >/var/lib/dpkg/status
    touch /run/calls /var/lib/dpkg/info/libc6.list
    printf '%s\n' '#!/bin/sh' '[ "$1" != is-active ] || exec test -e /run/active' 'echo systemctl "$@" >>/run/calls' \
        >/usr/bin/systemctl
    chmod +x /usr/bin/systemctl
    ip link set lo up
    touch ready
    exec sleep 600
"#;

pub(super) struct Machine {
    namespaces: Background,
    pub(super) publisher: Publisher,
}

impl Machine {
    /// Its working directory is that of a publisher, with the release `0.3.0`.
    pub(super) fn new() -> Self {
        let publisher = Publisher::new();
        publisher.release("0.3.0");
        let log = publisher.path("setup.log");
        let mut unshare = Command::new("unshare");
        unshare.args(["--mount", "--net", "sh", "-ec", SETUP]).current_dir(publisher.path(""));
        let namespaces = Background::start(&mut unshare, &log).unwrap();
        let is_ready = || {
            ensure!(publisher.path("ready").exists(), "{}", std::fs::read_to_string(&log)?);
            Ok(())
        };
        wait_for("the namespaces", Duration::from_secs(20), is_ready).context("this test needs root").unwrap();
        Self { namespaces, publisher }
    }

    /// Returns what a script prints. `install` runs install.sh.
    #[track_caller]
    pub(super) fn sh(&self, script: &str) -> String {
        let Output { status, stdout, stderr } = self.run(script);
        assert!(status.success(), "{script}\n{}", String::from_utf8_lossy(&[stdout, stderr].concat()));
        String::from_utf8(stdout).unwrap()
    }

    /// Checks that a script fails with this message.
    #[track_caller]
    pub(super) fn fails(&self, script: &str, message: &str) {
        let Output { status, stderr, .. } = self.run(script);
        let stderr = String::from_utf8_lossy(&stderr);
        assert!(!status.success() && stderr.contains(message), "{script}\n{status}\n{stderr}");
    }

    /// Returns and forgets the calls of corten and systemctl.
    pub(super) fn calls(&self) -> Vec<String> {
        self.sh("cat /run/calls; : >/run/calls").lines().map(str::to_owned).collect()
    }

    /// Returns the files of Corten, including temporary ones.
    pub(super) fn files(&self) -> String {
        self.sh(
            "find layers/usr layers/etc layers/var /usr/local/bin /var/tmp /var/lib/dpkg -name '*corten*' ! -type c",
        )
    }

    fn run(&self, script: &str) -> Output {
        let mut nsenter = Command::new("nsenter");
        nsenter.args(["--mount", "--net", "--wd", "--target", &self.namespaces.pid().to_string(), "sh", "-ec"]);
        nsenter.arg(format!("install() {{ sh 0.3.0/install.sh \"$@\"; }}\n{script}"));
        // Debian's rpm keeps its database in the home directory. The PATH is that of `su`.
        nsenter.env_clear().env("HOME", "/run").env("PATH", "/usr/local/bin:/usr/bin:/bin").output().unwrap()
    }
}
