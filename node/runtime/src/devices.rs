//! Device cgroup rules. By default a container may use host-independent devices (null, zero, random, terminals) and
//! create device nodes.
//!
//! Cgroup v1 has a devices controller. In v2 an eBPF program is attached to the container's cgroup and lives as long as
//! it does.

#![expect(unsafe_code, reason = "bpf(2) has no safe wrapper")]

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use corten_spec::Device;

use crate::types::{Error, Result};

/// Default rules as type, numbers and access; `*` is any number. `m` allows creating a node but not using it.
pub(crate) const ALLOWED: [&str; 10] = [
    "c *:* m",
    "b *:* m",
    "c 1:3 rwm",
    "c 1:5 rwm",
    "c 1:7 rwm",
    "c 1:8 rwm",
    "c 1:9 rwm",
    "c 5:0 rwm",
    "c 5:2 rwm",
    "c 136:* rwm",
];

/// An eBPF instruction: opcode, registers (destination in the low nibble, source in the high), offset, immediate.
#[repr(C)]
struct Insn(u8, u8, i16, i32);

const LOAD: u8 = 0x61;
const COPY: u8 = 0xbf;
const SET: u8 = 0xb7;
const SHIFT_RIGHT: u8 = 0x77;
const AND: u8 = 0x57;
const JUMP: u8 = 0x05;
const IF_EQUAL: u8 = 0x15;
const UNLESS_EQUAL: u8 = 0x55;
const EXIT: u8 = 0x95;

/// Loads the context: one word with access (mknod is 1) and type (character is 2), then the major and minor numbers.
const PROLOGUE: [Insn; 6] = [
    Insn(LOAD, 0x12, 0, 0),
    Insn(LOAD, 0x14, 4, 0),
    Insn(LOAD, 0x15, 8, 0),
    Insn(COPY, 0x23, 0, 0),
    Insn(SHIFT_RIGHT, 0x03, 0, 16),
    Insn(AND, 0x02, 0, 0xffff),
];

/// The rules of `ALLOWED`.
const DEFAULT_RULES: [Insn; 17] = [
    Insn(IF_EQUAL, 0x03, 14, 1),
    Insn(UNLESS_EQUAL, 0x02, 11, 2),
    Insn(IF_EQUAL, 0x04, 12, 136),
    Insn(IF_EQUAL, 0x04, 7, 5),
    Insn(UNLESS_EQUAL, 0x04, 8, 1),
    Insn(IF_EQUAL, 0x05, 9, 3),
    Insn(IF_EQUAL, 0x05, 8, 5),
    Insn(IF_EQUAL, 0x05, 7, 7),
    Insn(IF_EQUAL, 0x05, 6, 8),
    Insn(IF_EQUAL, 0x05, 5, 9),
    Insn(JUMP, 0, 2, 0),
    Insn(IF_EQUAL, 0x05, 3, 0),
    Insn(IF_EQUAL, 0x05, 2, 2),
    // Deny.
    Insn(SET, 0x00, 0, 0),
    Insn(EXIT, 0, 0, 0),
    // Allow.
    Insn(SET, 0x00, 0, 1),
    Insn(EXIT, 0, 0, 0),
];

/// Wildcard for a major or minor number.
pub(crate) const ANY: u32 = u32::MAX;

/// An allow rule for one container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AllowedDevice {
    pub(crate) is_block: bool,
    /// Major and minor, or `ANY`.
    pub(crate) number: (u32, u32),
    /// Any of `r`, `w` and `m`.
    pub(crate) access: String,
}

impl AllowedDevice {
    /// Formats the rule for v1's `devices.allow`.
    pub(crate) fn line(&self) -> String {
        let kind = if self.is_block { 'b' } else { 'c' };
        let number = |number: u32| if number == ANY { "*".to_owned() } else { number.to_string() };
        format!("{kind} {}:{} {}", number(self.number.0), number(self.number.1), self.access)
    }

    /// Returns instructions that allow matching accesses and otherwise fall through.
    fn instructions(&self) -> io::Result<[Insn; 8]> {
        let kind = if self.is_block { 1 } else { 2 };
        // Skips the rest of the rule unless the register holds `number`.
        let unless = |register: u8, number: u32, offset: i16| match number {
            ANY => Ok(Insn(JUMP, 0, 0, 0)),
            _ => i32::try_from(number).map(|number| Insn(UNLESS_EQUAL, register, offset, number)),
        };
        let major = unless(0x04, self.number.0, 6).map_err(io::Error::other)?;
        let minor = unless(0x05, self.number.1, 5).map_err(io::Error::other)?;
        let bits = [('m', 1), ('r', 2), ('w', 4)];
        let others = bits.into_iter().filter(|(letter, _)| !self.access.contains(*letter)).map(|(_, bit)| bit).sum();
        Ok([
            Insn(UNLESS_EQUAL, 0x02, 7, kind),
            major,
            minor,
            Insn(COPY, 0x30, 0, 0),
            Insn(AND, 0x00, 0, others),
            Insn(UNLESS_EQUAL, 0x00, 2, 0),
            Insn(SET, 0x00, 0, 1),
            Insn(EXIT, 0, 0, 0),
        ])
    }
}

/// The nodes for the shim to create, and the rules for the cgroup.
pub(crate) type Devices = (Vec<corten_shim::Device>, Vec<AllowedDevice>);

/// Resolves device nodes of the host.
pub(crate) fn resolve(devices: &[Device]) -> Result<Devices> {
    let mut found = Devices::default();
    for Device { source, target, access } in devices.iter().flat_map(expand) {
        let node = inspect(&source, &target).map_err(|why| Error::new("CreateContainerError", why))?;
        found.1.push(AllowedDevice { is_block: node.is_block, number: node.number, access });
        found.0.push(node);
    }
    Ok(found)
}

/// Returns a node at `target` that is like the host's node at `source`.
pub(crate) fn inspect(source: &Path, target: &Path) -> Result<corten_shim::Device, String> {
    let failed = |why: String| format!("cannot use device {source:?}: {why}");
    // Follow symlinks, because disks are often named by one.
    let metadata = std::fs::metadata(source).map_err(|error| failed(error.to_string()))?;
    let (is_block, is_char) = (metadata.file_type().is_block_device(), metadata.file_type().is_char_device());
    if !is_block && !is_char {
        return Err(failed("not a device node".to_owned()));
    }
    let number = (rustix::fs::major(metadata.rdev()), rustix::fs::minor(metadata.rdev()));
    let (mode, owner) = (metadata.mode() & 0o777, (metadata.uid(), metadata.gid()));
    Ok(corten_shim::Device { target: target.to_owned(), is_block, number, mode, owner })
}

/// Replaces a directory with the device nodes below it, if it has any.
fn expand(device: &Device) -> Vec<Device> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(&device.source).into_iter().flatten().flatten() {
        let child = Device { source: entry.path(), target: device.target.join(entry.file_name()), ..device.clone() };
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => found.extend(expand(&child).into_iter().filter(|it| *it != child)),
            Ok(kind) if kind.is_block_device() || kind.is_char_device() => found.push(child),
            _ => {}
        }
    }
    if found.is_empty() { vec![device.clone()] } else { found }
}

fn program(extra: &[AllowedDevice]) -> io::Result<Vec<Insn>> {
    let mut program = Vec::from(PROLOGUE);
    for device in extra {
        program.extend(device.instructions()?);
    }
    program.extend(DEFAULT_RULES);
    Ok(program)
}

const PROG_LOAD: libc::c_int = 5;
const PROG_ATTACH: libc::c_int = 8;
const CGROUP_DEVICE_PROGRAM: u32 = 15;
const CGROUP_DEVICE_HOOK: u32 = 6;

/// Attaches a program to a v2 cgroup that allows the default devices and `extra`. Programs on ancestor cgroups also
/// apply.
pub(crate) fn restrict(dir: &Path, extra: &[AllowedDevice]) -> io::Result<()> {
    let group = std::fs::File::open(dir)?;
    let program = load(&program(extra)?)?;
    let number = |fd: libc::c_int| u32::try_from(fd).map_err(io::Error::other);
    let attach = [number(group.as_raw_fd())?, number(program.as_raw_fd())?, CGROUP_DEVICE_HOOK, 0];
    bpf(PROG_ATTACH, attach.as_ptr().cast(), size_of_val(&attach)).map(drop)
}

fn load(program: &[Insn]) -> io::Result<OwnedFd> {
    /// The leading fields of `union bpf_attr` for this command. The kernel treats the rest as zero.
    #[repr(C)]
    struct Load {
        kind: u32,
        count: u32,
        insns: u64,
        license: u64,
    }
    let load = Load {
        kind: CGROUP_DEVICE_PROGRAM,
        count: u32::try_from(program.len()).map_err(io::Error::other)?,
        insns: program.as_ptr() as u64,
        license: c"Apache-2.0".as_ptr() as u64,
    };
    let fd = bpf(PROG_LOAD, (&raw const load).cast(), size_of::<Load>())?;
    // SAFETY: the call returned a new descriptor with no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

fn bpf(command: libc::c_int, attributes: *const libc::c_void, size: usize) -> io::Result<libc::c_int> {
    // SAFETY: the attributes have the given size, and the memory that they point to outlives the call.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, attributes, size) };
    let fd = i32::try_from(result).unwrap_or(-1);
    if fd < 0 { Err(io::Error::last_os_error()) } else { Ok(fd) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Interprets the program as the kernel would, and returns whether it allows the access.
    fn allows(program: &[Insn], kind: i64, access: i64, major: i64, minor: i64) -> bool {
        let mut registers = [0_i64; 11];
        let mut at: usize = 0;
        loop {
            let Insn(code, names, offset, constant) = program[at];
            let (to, from) = (usize::from(names & 15), usize::from(names >> 4));
            let constant = i64::from(constant);
            let mut jump = false;
            match code {
                LOAD => {
                    registers[to] = [(access << 16) | kind, major, minor][usize::try_from(offset / 4).expect("few")];
                }
                COPY => registers[to] = registers[from],
                SET => registers[to] = constant,
                SHIFT_RIGHT => registers[to] >>= constant,
                AND => registers[to] &= constant,
                JUMP => jump = true,
                IF_EQUAL => jump = registers[to] == constant,
                UNLESS_EQUAL => jump = registers[to] != constant,
                EXIT => return registers[0] == 1,
                other => panic!("no such operation: {other:#x}"),
            }
            at += 1;
            if jump {
                at += usize::try_from(offset).expect("forward");
            }
        }
    }

    #[test]
    fn the_ebpf_program_matches_the_v1_rules() {
        const CHARACTER: i64 = 2;
        const BLOCK: i64 = 1;
        let defaults = program(&[]).expect("a program");
        for kind in [CHARACTER, BLOCK] {
            assert!(allows(&defaults, kind, 1, 8, 0), "mknod is allowed");
            for (major, minor) in [
                (1, 1),
                (1, 3),
                (1, 4),
                (1, 5),
                (1, 7),
                (1, 8),
                (1, 9),
                (1, 11),
                (5, 0),
                (5, 1),
                (5, 2),
                (8, 0),
                (10, 200),
                (136, 7),
            ] {
                let listed = ALLOWED
                    .iter()
                    .any(|line| *line == format!("c {major}:{minor} rwm") || *line == format!("c {major}:* rwm"));
                for access in [2, 4, 6] {
                    assert_eq!(
                        allows(&defaults, kind, access, major, minor),
                        kind == CHARACTER && listed,
                        "{kind} {major}:{minor}"
                    );
                }
            }
        }
    }

    #[test]
    fn extra_rules_allow_only_their_devices() {
        let disk = AllowedDevice { is_block: true, number: (7, 3), access: "r".to_owned() };
        let gpu = AllowedDevice { is_block: false, number: (195, 0), access: "rwm".to_owned() };
        assert_eq!([disk.line(), gpu.line()], ["b 7:3 r", "c 195:0 rwm"]);
        let inputs = AllowedDevice { is_block: false, number: (13, ANY), access: "rw".to_owned() };
        assert_eq!(inputs.line(), "c 13:* rw");
        let program = program(&[disk, gpu, inputs]).expect("a program");
        for (kind, access, major, minor, expected) in [
            (1, 2, 7, 3, true),
            (1, 4, 7, 3, false),
            (1, 6, 7, 3, false),
            (1, 2, 7, 4, false),
            (1, 2, 8, 3, false),
            (2, 2, 7, 3, false),
            (2, 6, 195, 0, true),
            (2, 6, 13, 64, true),
            (2, 6, 14, 64, false),
            (1, 6, 195, 0, false),
            (2, 6, 1, 3, true),
            (2, 6, 10, 200, false),
            (1, 1, 8, 0, true),
        ] {
            assert_eq!(allows(&program, kind, access, major, minor), expected, "{kind} {access} {major}:{minor}");
        }
    }

    /// Runs where root can create a v2 cgroup, which includes hybrid hosts.
    #[test]
    fn the_kernel_enforces_the_program() {
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("mounts");
        let mount = mounts.lines().find(|line| line.contains(" - cgroup2 ")).and_then(|line| line.split(' ').nth(4));
        let Some(dir) = mount.map(|mount| Path::new(mount).join(format!("corten-test-devices-{}", std::process::id())))
        else {
            eprintln!("skipped: no version-2 cgroups");
            return;
        };
        if let Err(error) = std::fs::create_dir(&dir) {
            eprintln!("skipped: needs root: {error}");
            return;
        }
        let more = AllowedDevice { is_block: true, number: (7, 200), access: "rwm".to_owned() };
        let restricted = restrict(&dir, &[more]);
        let script = format!("echo $$ > {}/cgroup.procs; head -c1 /dev/zero; head -c1 /dev/net/tun", dir.display());
        let output = std::process::Command::new("sh").args(["-c", &script]).output();
        let removed = (0..100).any(|_| {
            std::thread::sleep(std::time::Duration::from_millis(5));
            std::fs::remove_dir(&dir).is_ok()
        });
        restricted.expect("the kernel accepts the program");
        let output = output.expect("sh runs");
        assert_eq!(output.stdout, [0], "zero may be read");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(stderr.contains("Operation not permitted") || stderr.contains("No such file"), "{stderr}");
        assert!(removed);
    }
}
