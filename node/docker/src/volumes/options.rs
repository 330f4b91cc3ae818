//! The options of the `local` driver, which are the arguments of `mount(2)`: `type`, `device` and `o`.

use std::ffi::CString;
use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::Path;

use rustix::mount::{MountFlags, mount, mount_remount};

use crate::filters::Labels;

/// The words in `o` that set and clear a flag. All others go to the file system.
const FLAGS: [(&str, &str, MountFlags); 8] = [
    ("ro", "rw", MountFlags::RDONLY),
    ("nosuid", "suid", MountFlags::NOSUID),
    ("nodev", "dev", MountFlags::NODEV),
    ("noexec", "exec", MountFlags::NOEXEC),
    ("sync", "async", MountFlags::SYNCHRONOUS),
    ("noatime", "atime", MountFlags::NOATIME),
    ("nodiratime", "diratime", MountFlags::NODIRATIME),
    ("relatime", "norelatime", MountFlags::RELATIME),
];

/// The file system of a volume.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FileSystem {
    kind: String,
    device: String,
    flags: MountFlags,
    data: Vec<String>,
}

impl FileSystem {
    /// Parses the options, of which there is at least one.
    pub(super) fn parse(options: &Labels) -> Result<Self, String> {
        if let Some(key) = options.keys().find(|key| !["type", "device", "o"].contains(&key.as_str())) {
            return Err(format!("invalid option: {key:?} (valid: type, device, o)"));
        }
        let required = |key: &str| options.get(key).cloned().ok_or_else(|| format!("missing required option: {key:?}"));
        let (device, kind) = (required("device")?, required("type")?);
        let (mut flags, mut data) = (MountFlags::empty(), Vec::new());
        for word in options.get("o").into_iter().flat_map(|words| words.split(',')) {
            match (word, FLAGS.iter().find(|(on, off, _)| word == *on || word == *off)) {
                (_, Some((on, _, flag))) => flags.set(*flag, word == *on),
                ("bind" | "rbind", _) => flags |= MountFlags::BIND,
                ("" | "defaults", _) => {}
                _ => data.push(word.to_owned()),
            }
        }
        if flags.contains(MountFlags::BIND) && !device.starts_with('/') {
            return Err(format!("the device {device:?} of a bind mount must be an absolute path"));
        }
        Ok(Self { kind, device, flags, data })
    }

    /// Returns the host directory, if containers can mount that directly.
    pub(super) fn host_directory(&self) -> Option<&Path> {
        (self.flags == MountFlags::BIND).then(|| Path::new(&self.device))
    }

    /// Mounts it. The error omits the options, which may have a password. Blocks.
    pub(super) fn mount(&self, target: &Path) -> Result<(), String> {
        let Self { kind, device, flags, .. } = self;
        let attempt = || -> io::Result<()> {
            let data = CString::new(self.resolved_data()?.join(","))?;
            mount(device.as_str(), target, kind.as_str(), *flags, &*data)?;
            if flags.contains(MountFlags::BIND) {
                // A new bind mount ignores all other flags.
                mount_remount(target, *flags, "")?;
            }
            Ok(())
        };
        attempt().map_err(|error| format!("cannot mount {device} with type {kind}: {error}"))
    }

    /// Returns the file system's options with the server's address, because the kernel resolves no names.
    fn resolved_data(&self) -> io::Result<Vec<String>> {
        if !["nfs", "nfs4", "cifs", "smb3"].contains(&self.kind.as_str()) {
            return Ok(self.data.clone());
        }
        let (addresses, mut data): (Vec<String>, _) =
            self.data.iter().cloned().partition(|word| word.starts_with("addr="));
        let in_device = match self.device.strip_prefix("//") {
            Some(share) => share.split('/').next(),
            None => self.device.split_once(":/").map(|(host, _)| host),
        };
        let host =
            addresses.last().and_then(|word| word.strip_prefix("addr=")).or(in_device).filter(|host| !host.is_empty());
        let host = host.ok_or_else(|| io::Error::other("no server is named: add addr=SERVER to the option o"))?;
        data.push(format!("addr={}", resolve(host.trim_matches(['[', ']']))?));
        Ok(data)
    }
}

fn resolve(host: &str) -> io::Result<IpAddr> {
    let found = (host, 0).to_socket_addrs().ok().and_then(|all| all.map(|address| address.ip()).min());
    found.ok_or_else(|| io::Error::other(format!("cannot resolve {host}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(options: &[(&str, &str)]) -> Result<FileSystem, String> {
        FileSystem::parse(&options.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect())
    }

    #[test]
    fn flags_are_split_from_the_options_of_the_file_system() {
        let nfs =
            parse(&[("type", "nfs"), ("device", ":/export"), ("o", "addr=192.0.2.1,ro,noatime,soft,rw")]).unwrap();
        assert_eq!((nfs.flags, nfs.host_directory()), (MountFlags::NOATIME, None));
        assert_eq!(nfs.resolved_data().unwrap(), ["soft", "addr=192.0.2.1"]);
        let cifs = parse(&[("type", "cifs"), ("device", "//192.0.2.2/share")]).unwrap();
        assert_eq!(cifs.resolved_data().unwrap(), ["addr=192.0.2.2"]);
        let bind = |o| parse(&[("type", "none"), ("device", "/srv"), ("o", o)]).unwrap().host_directory().is_some();
        assert!(bind("bind,rw") && !bind("bind,ro"));
    }

    #[test]
    fn incomplete_options_are_refused() {
        for (options, expected) in [
            (&[("type", "tmpfs")][..], "missing required option: \"device\""),
            (&[("device", "tmpfs")], "missing required option: \"type\""),
            (&[("size", "1g")], "invalid option: \"size\""),
            (&[("type", "none"), ("device", "srv"), ("o", "bind")], "must be an absolute path"),
        ] {
            assert!(parse(options).unwrap_err().contains(expected), "{options:?}");
        }
    }
}
