//! install.sh and the packages' scripts, with the real dpkg and rpm.

use super::machine::Machine;

const RELOAD: &str = "systemctl daemon-reload";
const RESTART: &str = "systemctl try-restart corten.service";
const READ_STATUS: &str = "systemctl show --value --property=StatusText corten.service";
/// Makes rpm the machine's package manager.
const USE_RPM: &str = r"
    : >/var/lib/dpkg/status
    printf '%s\n' 'Name: glibc' 'Version: 9' 'Release: 1' 'Summary: -' 'License: -' 'Provides: /bin/sh' \
        %description %files >glibc.spec
    rpmbuild -bb --quiet glibc.spec
    rpm -i /run/rpmbuild/RPMS/*/glibc*";
/// Serves the working directory until the script ends.
const SERVE: &str = r"
    python3 -m http.server --bind 127.0.0.1 8000 >/dev/null 2>&1 &
    trap 'kill $!' EXIT
    curl --silent --retry 20 --retry-delay 1 --retry-connrefused --output /dev/null http://127.0.0.1:8000
";

#[test]
fn the_script_installs_the_package_and_can_run_again() {
    let machine = Machine::new();
    machine.sh("umask 077; install 0.3.0/ --key ours.pub -- --tls-san 'a b'");
    assert_eq!(machine.calls(), [RELOAD, "/usr/bin/corten install --tls-san a b"]);
    machine.sh("cmp /usr/bin/corten corten-0.3.0; cmp /etc/corten/release-key.pem ours.pub; dpkg --verify corten");
    assert_eq!(machine.sh("stat -c %a /etc/corten /etc/corten/*; ls /var/tmp"), "755\n644\n");

    assert_eq!(machine.sh("install 0.3.0"), "Corten 0.3.0 (abc) is already installed.\n");
    assert_eq!(machine.calls(), ["/usr/bin/corten install"]);
    machine.fails("install 0.3.0 --format tar", "would be a second copy");

    // A second key, in a file from Windows. The saved keys then verify the releases of both.
    machine.publisher.dist(&format!("{} --key ./theirs --out ./0.4.0", machine.publisher.program("0.4.0"))).unwrap();
    machine.sh(r"{ printf '\357\273\277'; cat theirs.pub ours.pub; } | sed 's/$/\r/' >both");
    machine.sh("install 0.3.0 --key both --install-only; cat ours.pub theirs.pub | cmp - /etc/corten/release-key.pem");
    machine.fails("install 0.4.0", "use 'corten upgrade' for a cluster, or add --replace");
    machine.sh("install 0.4.0 --replace --install-only; cmp /usr/bin/corten corten-0.4.0");
    assert_eq!(machine.calls(), [RELOAD]);
}

#[test]
fn the_piped_script_installs_the_tarball_from_a_url_without_systemd() {
    let machine = Machine::new();
    let url = "http://127.0.0.1:8000/0.3.0";
    machine.sh("rm -r /run/systemd; : >/var/lib/dpkg/status");
    machine.fails(&format!("{SERVE} install {url}/missing --key ours.pub"), "is that a release?");
    machine.sh(&format!("{SERVE} curl -s {url}/install.sh | sh -s -- {url} --key ours.pub -- --api-port 7443"));
    assert_eq!(machine.calls(), ["/usr/local/bin/corten up --detach --api-port 7443"]);
    assert_eq!(machine.sh("cmp /usr/local/bin/corten corten-0.3.0; ls -A /usr/local/bin"), "corten\n");
    machine.sh("install 0.3.0 -- --no-start");
    assert_eq!(machine.calls(), ["/usr/local/bin/corten install --no-start"]);
}

#[test]
fn the_script_joins_a_cluster_and_restores_a_node_that_cannot() {
    let machine = Machine::new();
    machine.sh("install 0.3.0 --key ours.pub --format tar --install-only; echo secret >token");
    for script in [
        "install 0.3.0 --join https://a:6443 --server --token secret -- --force --node-name b",
        "install 0.3.0 --join=https://a:6443 --server --token-file token -- --force --node-name b",
        "install 0.3.0 --join https://a:6443 --server --token-file - -- --force --node-name b <token",
    ] {
        machine.sh(script);
        let join =
            "/usr/local/bin/corten join https://a:6443 --server --token-file <secret> --detach --force --node-name b";
        assert_eq!(machine.calls(), [join, "/usr/local/bin/corten install --node-name b"]);
    }
    assert_eq!(machine.sh("touch /run/active; FAIL=join install 0.3.0 --join https://a >&2 || echo $?"), "7\n");
    let join = "/usr/local/bin/corten join https://a --detach";
    assert_eq!(machine.calls(), ["systemctl stop corten.service", join, "systemctl start corten.service"]);
}

#[test]
fn the_doctor_runs_despite_noexec_and_leaves_nothing() {
    let machine = Machine::new();
    let script =
        "mount -o remount,noexec /var/tmp; FAIL=doctor install 0.3.0 --key ours.pub --doctor -- -o json || echo $?";
    assert_eq!(machine.sh(script), "7\n");
    let calls = machine.calls().concat();
    assert!(calls.starts_with("/var/lib/corten-install.") && calls.ends_with("/corten doctor -o json"), "{calls}");
    assert_eq!(machine.files(), "");
}

#[test]
fn a_refusal_names_its_cause_and_changes_nothing() {
    let machine = Machine::new();
    // Each case runs in a mount namespace of its own, with a copy of the release in `r`.
    let prelude = r#"
        rm -rf r; cp -r 0.3.0 r; mount -t tmpfs fakes /usr/local/bin
        try() { sh r/install.sh r --key ours.pub "$@"; }
        fake() { printf '%s\n' '#!/bin/sh' "[ \$1 = $2 ] && { $3; exit; }" "exec /usr/bin/$1 \"\$@\"" >/usr/local/bin/$1
                 chmod +x /usr/local/bin/$1; }
        fill() { mount -t tmpfs -o size=${2:-4k} full $1; cat /dev/zero >$1/fill 2>/dev/null || true; }
    "#;
    for (script, message) in [
        ("cp ours.pub r/release-key.pem; sh r/install.sh r", "name the public key with --key FILE"),
        ("try --key missing", "cannot read the key missing"),
        ("try --key ours", "ours has no block that starts with -----BEGIN PUBLIC KEY-----"),
        ("openssl genpkey -algorithm ED25519 | openssl pkey -pubout >k; try --key k", "not an ECDSA P-256 key"),
        ("try --key theirs.pub", "the signature of r/SHA256SUMS matches no key in theirs.pub"),
        ("echo >>r/SHA256SUMS; try", "matches no key"),
        ("rm r/SHA256SUMS.sig; try", "an unsigned release cannot be verified"),
        ("sed -i s/abc/abd/ r/release.json; try", "release.json does not match its signed checksum"),
        ("truncate -s 100 r/*.deb; try", ".deb is truncated: it has 100 of"),
        ("truncate -s +1 r/*.gz; try --format tar", ".tar.gz does not match its signed checksum"),
        ("rm r/*.deb; try", "cannot get r/corten_0.3.0_"),
        ("fake uname -m 'echo armv7l'; try", "the release has no program for armv7l, only for: "),
        ("fake getconf LONG_BIT 'echo 32'; try", "needs a 64-bit system"),
        ("fake getconf GNU_LIBC_VERSION 'echo glibc 2.9'; try", "and this system has glibc 2.9"),
        ("fake getconf GNU_LIBC_VERSION false; try", "this system has no glibc"),
        ("fake id -u 'echo 1000'; try", "run this script as root"),
        ("fill /var/tmp; try", "free some space, or set TMPDIR"),
        ("fill /usr/local/bin; try --format tar", "/usr/local/bin has 0 MiB free, and 1 MiB are needed"),
        ("mount -o remount,ro /usr/local/bin; try --format tar", "/usr/local/bin is read-only"),
        ("try --tls-san a", "unknown option --tls-san"),
        ("try --token a", "need --join URL"),
        ("try --join", "--join needs a value"),
        ("try --install-only -- --tls-san a", "leave out its options"),
        ("cat r/install.sh | sh -s -- r --key ours.pub --join https://a --token-file -", "--token-file - is empty"),
        ("head -n -1 r/install.sh | sh -s -- r --key ours.pub", "end of file"),
    ] {
        std::fs::write(machine.publisher.path("case"), format!("{prelude}\n{script}")).unwrap();
        machine.fails("unshare --mount sh -e case", message);
        assert_eq!(machine.files() + &machine.calls().concat(), "", "{script}");
    }
}

#[test]
fn the_script_waits_for_the_lock_of_dpkg() {
    let machine = Machine::new();
    // The holder of the lock runs the script, and releases the lock once the script reports that it waits.
    let printed = machine.sh(r#"python3 -c 'if True:
            import fcntl, subprocess
            with open("/var/lib/dpkg/lock-frontend", "w") as lock:
                fcntl.lockf(lock, fcntl.LOCK_EX)
                script = subprocess.Popen("sh 0.3.0/install.sh 0.3.0 --key ours.pub".split(), stdout=subprocess.PIPE)
                first = script.stdout.readline()
            print((first + script.communicate()[0]).decode(), end="")'"#);
    assert_eq!(
        printed,
        "Waiting for another process that uses dpkg.\nInstalled Corten 0.3.0 (abc) as /usr/bin/corten.\n"
    );
}

#[test]
fn dpkg_restarts_on_an_upgrade_and_uninstalls_on_a_removal() {
    check_package_scripts("", "dpkg -i 0.4.0/*.deb", "dpkg --remove corten");
}

#[test]
fn rpm_restarts_on_an_upgrade_and_uninstalls_on_a_removal() {
    check_package_scripts(USE_RPM, "rpm -U --replacepkgs 0.4.0/*.rpm", "rpm --erase corten");
}

fn check_package_scripts(setup: &str, upgrade: &str, remove: &str) {
    let machine = Machine::new();
    machine.publisher.release("0.4.0");
    let as_root = |script: &str| machine.sh(&format!("PATH=$PATH:/usr/sbin:/sbin\n{script}"));
    machine.sh(setup);
    machine.sh("install 0.3.0 --key ours.pub --install-only; mkdir -p /usr/bin/.corten-upgrade/previous");
    assert_eq!(machine.calls(), [RELOAD]);
    as_root(&format!("CORTEN_NO_RESTART=1 {upgrade}"));
    assert_eq!(machine.calls(), [RELOAD]);
    as_root(upgrade);
    assert_eq!(machine.calls(), [RELOAD, RESTART, READ_STATUS]);
    machine.sh("cmp /usr/bin/corten corten-0.4.0
         ls /usr/bin/.corten-upgrade /lib/systemd/system/corten.service /usr/share/doc/corten/third-party-licenses.md");
    as_root(remove);
    assert_eq!(machine.calls(), ["/usr/bin/corten uninstall", RELOAD]);
    machine.sh("test ! -e /usr/bin/corten; test ! -e /usr/bin/.corten-upgrade");
}
