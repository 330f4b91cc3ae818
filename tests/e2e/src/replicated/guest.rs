//! An emulated Debian machine that runs a node under systemd, and has a second disk for its volumes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use corten_testkit::{Background, Lan, Program, Sandbox, eventually};

/// The mount point of the second disk.
pub const VOLUMES: &str = "/var/lib/corten/agent/volumes";
const BOOT_TIMEOUT: Duration = Duration::from_secs(400);
/// With fixed addresses, the emulator translates each library only once.
const KERNEL_OPTIONS: &str = "root=/dev/vda rw net.ifnames=0 panic=-1 mitigations=off norandmaps console=ttyS0 quiet \
    systemd.show_status=false systemd.mask=serial-getty@ttyS0.service systemd.mask=networking.service \
    systemd.mask=ifup@eth0.service systemd.mask=nfs-server.service systemd.mask=rpcbind.service systemd.mask=apparmor.service \
    systemd.mask=ufw.service systemd.mask=getty@tty1.service systemd.mask=modprobe@drm.service \
    systemd.mask=nfs-client.target systemd.mask=e2scrub_reap.service modprobe.blacklist=floppy,sr_mod,bochs,kvm";
/// The first boot, in the image of `cargo xtask vm`, whose service powers the machine off when its script ends.
const FIRST_BOOT: &str = "systemd.wants=tests.service";
const FIRST_SCRIPT: &str = r"cp /mnt/prepare /etc/; cp /mnt/prepare.service /etc/systemd/system/
    mkdir /run/systemd/system/tests.service.d
    printf '[Unit]\nSuccessAction=none\n' > /run/systemd/system/tests.service.d/stay.conf
    systemctl enable --now prepare";

/// Sets up the address and the disks at each boot. Device-mapper lets the disk of the volumes fail.
const PREPARE: &str = r#"ip addr add ADDRESS/24 dev eth0; ip link set eth0 up; ip link set lo up
dmsetup create volumes --table "0 $(blockdev --getsz /dev/vdb) linear /dev/vdb 0"
mount --mkdir /dev/mapper/volumes /var/lib/corten/agent/volumes
mount --mkdir -o ro /dev/vdc /opt/test
"#;
const PREPARE_UNIT: &str = "[Unit]\nBefore=corten.service ssh.service\n[Service]\nType=oneshot\nRemainAfterExit=yes
ExecStart=sh -e /etc/prepare\n[Install]\nWantedBy=multi-user.target\n";
/// Makes the sectors of the copies fail, and not those of the file system that has them.
const BAD_SECTORS: &str = r#"filefrag -e -b512 /var/lib/corten/agent/volumes/*.replica | tr -c '0-9\n' ' ' | awk 'NF >= 6 && $5 - $4 + 1 == $6 { print $4, $6 }' |
    sort -n | awk -v size=$(blockdev --getsz /dev/vdb) '
        { if ($1 > at) print at + 0, $1 - at, "linear /dev/vdb", at + 0; print $1, $2, "error"; at = $1 + $2 }
        END { print at, size - at, "linear /dev/vdb", at }'"#;

/// It is powered off when it is dropped.
pub struct Guest<'a> {
    /// The sandbox of the emulator, which has its address and name.
    pub host: &'a Sandbox,
    outside: &'a Sandbox,
    system: &'a Path,
    programs: &'a Path,
    qemu: Option<Background>,
}

/// How the disk of the volumes behaves.
#[derive(Clone, Copy, Debug)]
pub enum Disk {
    /// It has no fault.
    Working,
    /// Each flush takes most of a second.
    SlowFlushes,
    /// Only the files of the copies fail.
    BadSectors,
    /// Every request fails.
    Dead,
}

/// Creates the read-only disk with corten and the image of PostgreSQL.
pub(super) fn create_programs(sandbox: &Sandbox, postgres: &Path) -> Result<PathBuf> {
    let (tree, disk) = (sandbox.dir().join("programs"), sandbox.dir().join("programs.img"));
    fs::create_dir(&tree)?;
    Program::new(["strip", "-o"]).args([&tree.join("corten"), sandbox.program()]).run()?;
    Program::new(["cp", "-r"]).args([postgres, &tree.join("postgres")]).run()?;
    Program::new(["mkfs.ext4", "-q", "-d"]).args([&tree, &disk]).args(["1G"]).run()?;
    fs::remove_dir_all(tree)?;
    Ok(disk)
}

impl<'a> Guest<'a> {
    /// Starts to boot a new machine in place of a host of the network.
    pub(super) fn create(lan: &'a Lan, index: usize, system: &'a Path, programs: &'a Path) -> Result<Self> {
        lan.attach_tap(index)?;
        let mut guest = Self { host: &lan.hosts[index], outside: &lan.outside, system, programs, qemu: None };
        let dir = guest.host.dir();
        Program::new(["cp", "--sparse=always"])
            .args([system.join("disk"), dir.join("root.img")])
            .timeout(BOOT_TIMEOUT)
            .run()?;
        Program::new(["mkfs.ext4", "-q"]).args([dir.join("volumes.img")]).args(["4G"]).run()?;
        fs::create_dir(dir.join("exchange"))?;
        fs::write(dir.join("exchange/prepare"), PREPARE.replace("ADDRESS", guest.host.address()))?;
        fs::write(dir.join("exchange/prepare.service"), PREPARE_UNIT)?;
        fs::write(dir.join("exchange/run"), FIRST_SCRIPT)?;
        guest.start(FIRST_BOOT)?;
        Ok(guest)
    }

    /// Joins the cluster as a service.
    pub(super) fn join(&self, arguments: &str) -> Result<()> {
        self.wait_for_boot()?;
        self.run(&format!(
            "rmdir {VOLUMES}/lost+found; ln -s /opt/test/corten /usr/local/bin/corten
             corten image import /opt/test/postgres
             corten join {arguments} --node-name {} --detach
             corten install; sync",
            self.name()
        ))
        .map(drop)
    }

    /// Returns the name of its node.
    #[must_use]
    pub fn name(&self) -> &'a str {
        self.host.node_name()
    }

    /// Kills the emulator.
    pub fn power_off(&mut self) {
        self.qemu = None;
    }

    /// Does nothing if it is on.
    pub fn power_on(&mut self) -> Result<()> {
        if self.qemu.is_none() { self.start("") } else { Ok(()) }
    }

    /// Waits until it accepts commands.
    pub fn wait_for_boot(&self) -> Result<()> {
        eventually("the machine boots", BOOT_TIMEOUT, || self.run("test -e /opt/test/corten").map(drop))
    }

    /// Drops its packets from and to these addresses, until it is called without any.
    pub fn block(&self, addresses: &[&str]) -> Result<()> {
        let rules = addresses.iter().map(|address| {
            format!(
                "add rule inet faults in ip saddr {address} drop\nadd rule inet faults out ip daddr {address} drop\n"
            )
        });
        let chains = "add chain inet faults in { type filter hook prerouting priority raw; }
            add chain inet faults out { type filter hook postrouting priority 200; }";
        let table = "add table inet faults\ndelete table inet faults\nadd table inet faults";
        self.run(&format!("nft -f - <<'END'\n{table}\n{chains}\n{}END", String::from_iter(rules))).map(drop)
    }

    /// Makes the disk of the volumes fail, or work again.
    pub fn set_disk(&self, disk: Disk) -> Result<()> {
        let table = match disk {
            Disk::Working => "echo 0 $(blockdev --getsz /dev/vdb) linear /dev/vdb 0",
            Disk::SlowFlushes => "echo 0 $(blockdev --getsz /dev/vdb) delay /dev/vdb 0 0 /dev/vdb 0 0 /dev/vdb 0 700",
            Disk::BadSectors => BAD_SECTORS,
            Disk::Dead => "echo 0 $(blockdev --getsz /dev/vdb) error",
        };
        self.run(&format!("{table} | dmsetup reload volumes; dmsetup resume --nolockfs --noudevsync volumes")).map(drop)
    }

    /// Runs a script as root.
    pub fn run(&self, script: &str) -> Result<String> {
        let options = "-F none -oBatchMode=yes -oConnectTimeout=15 -oLogLevel=ERROR -oStrictHostKeyChecking=no \
            -oUserKnownHostsFile=/dev/null -oKexAlgorithms=curve25519-sha256 -i";
        let ssh = self.outside.inside(["ssh"]).args(options.split_whitespace()).args([self.system.join("key")]);
        let command = [format!("root@{}", self.host.address()), format!("set -eo pipefail\n{script}")];
        ssh.args(command).timeout(BOOT_TIMEOUT).run()
    }

    /// Returns the state of DRBD and the end of the logs.
    pub(super) fn describe(&self) -> String {
        let state = self.run("cat /proc/drbd; journalctl -u corten -n 40 --no-pager -o cat; dmesg | tail -n 40");
        format!("{}:\n{}", self.name(), state.unwrap_or_else(|error| format!("{error:#}")))
    }

    fn start(&mut self, kernel_options: &str) -> Result<()> {
        let (dir, tree) = (self.host.dir(), self.system.join("tree"));
        let (dir, programs) = (dir.display(), self.programs.display());
        let mac = self.host.address().rsplit('.').next().unwrap_or_default();
        // Vector and AES instructions are emulated more slowly than the code that replaces them, so the processor has none.
        // A killed emulator loses nothing that the machine has written, so its own flushes would only take time.
        let options = format!(
            "-accel tcg -machine pc -cpu qemu64 -smp 1 -m 1G -display none -vga none -serial stdio -device virtio-rng-pci \
             -nic tap,ifname=tap,script=no,downscript=no,model=virtio-net-pci,mac=52:54:00:00:00:0{mac} \
             -drive file={dir}/root.img,format=raw,if=virtio,cache=unsafe -drive file={dir}/volumes.img,format=raw,if=virtio,cache=unsafe \
             -drive file={programs},format=raw,if=virtio,readonly=on \
             -virtfs local,path={dir}/exchange,mount_tag=exchange,security_model=none"
        );
        let qemu = self.host.inside(["qemu-system-x86_64"]).args(options.split_whitespace());
        let qemu = qemu.args(["-append", &format!("{KERNEL_OPTIONS} {kernel_options}"), "-kernel"]);
        let qemu = qemu.args([tree.join("vmlinuz"), "-initrd".into(), tree.join("initrd.img")]);
        self.qemu = Some(self.host.in_background(&qemu, &self.host.dir().join("console.log"))?);
        Ok(())
    }
}
