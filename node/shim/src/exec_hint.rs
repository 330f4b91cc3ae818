//! Explains why a program cannot be executed. The kernel's error does not: "no such file" may mean its interpreter.
//!
//! This runs in the container's root, as its user, and only after a failure.

use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use corten_spec::Hint;
use rustix::fs::{Access, StatVfsMountFlags};
use rustix::thread::{CapabilitySet, capability_is_in_bounding_set};

/// Linkers put the program headers and the loader's path at the beginning of the file.
const HEAD_BYTES: u64 = 64 << 10;
const MAX_PATH_BYTES: usize = 255;
/// ELF machine numbers, with Rust's and the image specification's name for each.
const MACHINES: [(usize, &str, &str); 7] = [
    (3, "x86", "386"),
    (21, "powerpc64", "ppc64le"),
    (22, "s390x", "s390x"),
    (40, "arm", "arm"),
    (62, "x86_64", "amd64"),
    (183, "aarch64", "arm64"),
    (243, "riscv64", "riscv64"),
];

/// Appends a hint, if there is one, to the message of a failed attempt to execute `name`.
pub(crate) fn append(message: String, name: &str, search_path: &str, mounts: &[&Path]) -> String {
    match find(name, search_path, mounts) {
        Some(hint) => Hint::append(&message, &hint),
        None => message,
    }
}

fn find(name: &str, search_path: &str, mounts: &[&Path]) -> Option<String> {
    let local = std::env::current_dir().ok()?.join(name);
    let file_name = Path::new(name).file_name()?;
    let in_path: Vec<PathBuf> = search_path.split(':').map(|dir| Path::new(dir).join(file_name)).collect();
    let candidates = if name.contains('/') { std::slice::from_ref(&local) } else { &in_path };
    if let Some(path) = candidates.iter().find(|path| path.exists()) {
        return inspect(path);
    }
    // A command line or an option is no file that a volume could hide.
    if name.contains(char::is_whitespace) || name.starts_with('-') {
        return None;
    }
    if fs::metadata(&local).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
        return Some(Hint::DirectoryDenied.with(&[&rustix::process::getuid().as_raw()]));
    }
    if let Some(path) = in_path.iter().chain([&local]).find(|path| path.is_file()) {
        return Some(Hint::Elsewhere.with(&[&path.display()]));
    }
    let covering = mounts.iter().filter(|mount| candidates.iter().any(|path| path.starts_with(mount)));
    Some(Hint::HiddenByVolume.with(&[&covering.max()?.display()]))
}

fn inspect(path: &Path) -> Option<String> {
    let metadata = fs::metadata(path).ok()?;
    if !metadata.is_file() {
        return metadata.is_dir().then(|| Hint::IsDirectory.with(&[]));
    }
    if rustix::fs::statvfs(path).is_ok_and(|stat| stat.f_flag.contains(StatVfsMountFlags::NOEXEC)) {
        return Some(Hint::NoExecMount.with(&[]));
    }
    if rustix::fs::access(path, Access::EXEC_OK).is_err() {
        let user = rustix::process::getuid().as_raw();
        return Some(Hint::NotExecutable.with(&[&format!("{:04o}", metadata.mode() & 0o7777), &user]));
    }
    // Another container may have replaced the file with a FIFO.
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path).ok()?;
    let mut head = Vec::new();
    file.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
    from_content(&head, |path| Path::new(path).exists()).or_else(|| from_capabilities(path))
}

/// The kernel refuses a program whose effective file capabilities exceed the bounding set.
fn from_capabilities(path: &Path) -> Option<String> {
    // `struct vfs_ns_cap_data`: flags, the permitted and inheritable sets' low words, their high words, and a user ID.
    let mut data = [0_u8; 24];
    rustix::fs::getxattr(path, "security.capability", &mut data[..]).ok()?;
    let word = |index: usize| u64::from(u32::from_le_bytes(data.as_chunks().0[index]));
    let is_effective = word(0) & 1 != 0;
    let missing: Vec<&str> = CapabilitySet::from_bits_retain(word(3) << 32 | word(1))
        .iter_names()
        .filter(|(_, capability)| capability_is_in_bounding_set(*capability) == Ok(false))
        .map(|(name, _)| name)
        .collect();
    (is_effective && !missing.is_empty()).then(|| Hint::FileCapabilities.with(&[&missing.join(", ")]))
}

fn from_content(head: &[u8], exists: impl Fn(&str) -> bool) -> Option<String> {
    let hint = match head {
        [] => Hint::Empty,
        [b'#', b'!', rest @ ..] => {
            let line = rest.split(|byte| *byte == b'\n').next()?;
            if !line.ends_with(b"\r") {
                let interpreter = path_at(line.trim_ascii_start()).filter(|path| !exists(path))?;
                return Some(Hint::MissingInterpreter.with(&[&format!("{interpreter:?}")]));
            }
            Hint::Crlf
        }
        [0x7f, b'E', b'L', b'F', ..] => return from_elf(head, exists),
        [0xef, 0xbb, 0xbf, ..] => Hint::ByteOrderMark,
        [b'M', b'Z', ..] => return Some(Hint::WrongSystem.with(&[&"Windows"])),
        [0xcf, 0xfa, 0xed, 0xfe, ..] => return Some(Hint::WrongSystem.with(&[&"macOS"])),
        _ if head.contains(&0) => return None,
        _ => Hint::NoShebang,
    };
    Some(hint.with(&[]))
}

fn from_elf(head: &[u8], exists: impl Fn(&str) -> bool) -> Option<String> {
    const PT_INTERP: usize = 3;
    let number = |offset: usize, length: usize| {
        let bytes = head.get(offset..)?.get(..length)?.iter();
        let push = |number: usize, byte: &u8| number << 8 | usize::from(*byte);
        Some(if head.get(5) == Some(&2) { bytes.fold(0, push) } else { bytes.rfold(0, push) })
    };
    let machine = number(18, 2)?;
    let (native, _, native_name) = MACHINES.into_iter().find(|(_, name, _)| *name == std::env::consts::ARCH)?;
    if machine != native {
        let name = MACHINES.iter().find(|known| known.0 == machine).map_or("another architecture", |known| known.2);
        return Some(Hint::WrongArchitecture.with(&[&name, &native_name]));
    }
    let mut headers = (number(32, 8)?..head.len()).step_by(number(54, 2)?.max(1)).take(number(56, 2)?);
    let header = headers.find(|header| number(*header, 4) == Some(PT_INTERP))?;
    let loader = path_at(head.get(number(header + 8, 8)?..)?).filter(|path| !exists(path))?;
    let library = if loader.contains("musl") { "musl" } else { "glibc" };
    Some(Hint::MissingLoader.with(&[&library, &format!("{loader:?}")]))
}

/// Returns the path at the beginning of `bytes`.
fn path_at(bytes: &[u8]) -> Option<&str> {
    let path = bytes.split(|byte| b"\0 \t".contains(byte)).next()?;
    str::from_utf8(path).ok().filter(|path| path.len() <= MAX_PATH_BYTES)
}
