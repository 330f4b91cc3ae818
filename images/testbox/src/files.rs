//! File commands, process identity and a minimal interactive prompt.

use std::io::{BufRead, IsTerminal, Write};
use std::os::unix::fs::MetadataExt;

use crate::error::Result;

pub(crate) fn hostname() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

pub(crate) fn cat(paths: &[&str]) -> Result<u8> {
    for path in paths {
        let bytes = std::fs::read(path).map_err(|error| format!("{path}: {error}"))?;
        std::io::stdout().write_all(&bytes)?;
    }
    Ok(0)
}

pub(crate) fn list(dir: &str) -> Result<u8> {
    let entries = std::fs::read_dir(dir).map_err(|error| format!("{dir}: {error}"))?;
    let mut names: Vec<String> =
        entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names.iter().for_each(|name| println!("{name}"));
    Ok(0)
}

pub(crate) fn stat(paths: &[&str]) -> Result<u8> {
    for path in paths {
        let resolved = std::fs::canonicalize(path).map_err(|error| format!("{path}: {error}"))?;
        let (file, name) = (resolved.metadata()?, std::ffi::CString::new(*path)?);
        // SAFETY: the string outlives the call.
        let access = if unsafe { libc::access(name.as_ptr(), libc::W_OK) } == 0 { "rw" } else { "ro" };
        println!("{} {:o} {}:{} {access}", resolved.display(), file.mode(), file.uid(), file.gid());
    }
    Ok(0)
}

pub(crate) fn write(path: &str, text: &str) -> Result<u8> {
    std::fs::write(path, text).map_err(|error| format!("{path}: {error}"))?;
    Ok(0)
}

/// Prints the user, group, capability and seccomp lines of /proc/self/status.
pub(crate) fn identity() -> Result<u8> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let keys = ["Uid:", "Gid:", "Groups:", "CapEff:", "CapBnd:", "NoNewPrivs:", "Seccomp:"];
    status.lines().filter(|line| keys.iter().any(|key| line.starts_with(key))).for_each(|line| println!("{line}"));
    Ok(0)
}

pub(crate) fn shell() -> Result<u8> {
    let prompt = || {
        print!("testbox# ");
        std::io::stdout().flush()
    };
    prompt()?;
    for line in std::io::stdin().lock().lines() {
        let line = line?;
        match line.split_whitespace().collect::<Vec<_>>().as_slice() {
            ["exit"] => return Ok(0),
            ["exit", code] => return Ok(code.parse()?),
            ["tty"] => println!("{}", if std::io::stdin().is_terminal() { "a terminal" } else { "no terminal" }),
            ["hostname"] => println!("{}", hostname()),
            _ => println!("{line}"),
        }
        prompt()?;
    }
    Ok(0)
}

/// After its first write, the kernel updates the file's timestamps only when it has written the page back.
pub(crate) fn count_in_mapping(path: &str) -> Result<u8> {
    use std::os::fd::AsRawFd;

    const LENGTH: usize = 20;
    std::fs::write(path, [b'0'; LENGTH])?;
    let file = std::fs::File::options().read(true).write(true).open(path)?;
    let protection = libc::PROT_READ | libc::PROT_WRITE;
    // SAFETY: the kernel chooses the address, and the descriptor is open.
    let mapping =
        unsafe { libc::mmap(std::ptr::null_mut(), LENGTH, protection, libc::MAP_SHARED, file.as_raw_fd(), 0) };
    if mapping == libc::MAP_FAILED {
        return Err(std::io::Error::last_os_error().into());
    }
    for count in (0_u64..).take_while(|_| !std::path::Path::new(&format!("{path}.stop")).exists()) {
        // SAFETY: the text and the mapping have that length, and do not overlap.
        unsafe { std::ptr::copy_nonoverlapping(format!("{count:0LENGTH$}").as_ptr(), mapping.cast(), LENGTH) };
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    Ok(0)
}
