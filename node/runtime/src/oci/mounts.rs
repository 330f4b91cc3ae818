//! Translates a bundle's mount(8)-style options into mount attributes.

use std::path::Path;

use corten_shim::bundle::{FileSystem, MountAttrs};

use super::config::Mount;

/// Options that set and clear each mount attribute. An `r` prefix makes them recursive.
const ATTRIBUTES: [(&str, &str, u64); 6] = [
    ("ro", "rw", libc::MOUNT_ATTR_RDONLY),
    ("nosuid", "suid", libc::MOUNT_ATTR_NOSUID),
    ("nodev", "dev", libc::MOUNT_ATTR_NODEV),
    ("noexec", "exec", libc::MOUNT_ATTR_NOEXEC),
    ("nodiratime", "diratime", libc::MOUNT_ATTR_NODIRATIME),
    ("nosymfollow", "symfollow", libc::MOUNT_ATTR_NOSYMFOLLOW),
];

/// Access time options, which are mutually exclusive.
const ATIME_OPTIONS: [(&str, u64); 6] = [
    ("relatime", libc::MOUNT_ATTR_RELATIME),
    ("noatime", libc::MOUNT_ATTR_NOATIME),
    ("strictatime", libc::MOUNT_ATTR_STRICTATIME),
    ("atime", libc::MOUNT_ATTR_RELATIME),
    ("norelatime", libc::MOUNT_ATTR_STRICTATIME),
    ("nostrictatime", libc::MOUNT_ATTR_RELATIME),
];

const PROPAGATIONS: [(&str, u64); 4] = [
    ("private", libc::MS_PRIVATE),
    ("slave", libc::MS_SLAVE),
    ("shared", libc::MS_SHARED),
    ("unbindable", libc::MS_UNBINDABLE),
];

/// Options that only restate the default.
const NO_OP_OPTIONS: [&str; 8] =
    ["defaults", "async", "nomand", "noiversion", "nolazytime", "loud", "silent", "notmpcopyup"];

/// Options that other runtimes accept but this one does not support.
const UNSUPPORTED_OPTIONS: [&str; 6] = ["remount", "sync", "dirsync", "mand", "iversion", "lazytime"];

/// Option that fills a tmpfs with a copy of its mount point.
const COPY_UP: &str = "tmpcopyup";

/// Translates a mount of `config.json`.
pub(crate) fn file_system(mount: &Mount, bundle: &Path) -> Result<FileSystem, String> {
    let has = |word: &str| mount.options.iter().any(|option| option == word);
    let is_bind = mount.kind == "bind" || has("bind") || has("rbind");
    let target = Path::new("/").join(&mount.destination);
    let failed = |why: String| format!("mount on {}: {why}", target.display());
    if !is_bind && mount.kind.is_empty() {
        return Err(failed("it has no type".to_owned()));
    }
    // Non-recursive and recursive attributes.
    let mut changes = [MountAttrs::default(), MountAttrs { recursive: true, ..MountAttrs::default() }];
    let mut propagation_change =
        is_bind.then_some(MountAttrs { propagation: libc::MS_PRIVATE, recursive: true, ..MountAttrs::default() });
    let (mut data, mut maps_owners) = (Vec::new(), false);
    for word in &mount.options {
        let recursive_option = word.strip_prefix('r').filter(|_| attribute(word, &mut MountAttrs::default()).is_none());
        if attribute(word, &mut changes[0]).is_some()
            || recursive_option.is_some_and(|word| attribute(word, &mut changes[1]).is_some())
            || ["bind", "rbind", COPY_UP].contains(&word.as_str())
            || NO_OP_OPTIONS.contains(&word.as_str())
        {
            continue;
        }
        if let Some(found) = propagation(word) {
            propagation_change = Some(found);
        } else if ["idmap", "ridmap"].contains(&word.as_str()) {
            maps_owners = true;
        } else if UNSUPPORTED_OPTIONS.contains(&word.as_str()) {
            return Err(failed(format!("the option {word} is not supported")));
        } else if is_bind {
            return Err(failed(format!("invalid bind mount option {word}")));
        } else {
            data.push(word.as_str());
        }
    }
    if mount.kind == "cgroup" {
        // Cgroup v1 is a tree of several mounts.
        changes[0].recursive = true;
    }
    let changes =
        changes.into_iter().filter(|change| change.set | change.clear != 0).chain(propagation_change).collect();
    let fs_type = mount.kind.clone();
    Ok(FileSystem {
        source: match (is_bind, mount.source.as_os_str().is_empty()) {
            (true, _) => bundle.join(&mount.source),
            (false, true) => fs_type.clone().into(),
            (false, false) => mount.source.clone(),
        },
        kind: (!is_bind).then_some(fs_type),
        whole: has("rbind"),
        copies: has(COPY_UP) && mount.kind == "tmpfs",
        maps_owners: maps_owners || !mount.uid_mappings.is_empty() || !mount.gid_mappings.is_empty(),
        data: data.join(","),
        changes,
        target,
    })
}

/// Returns all supported mount options.
pub(super) fn supported_options() -> Vec<String> {
    let attributes = ATTRIBUTES.iter().flat_map(|(set, clear, _)| [*set, *clear]);
    let names = attributes
        .chain(ATIME_OPTIONS.iter().map(|(names, _)| *names))
        .chain(PROPAGATIONS.iter().map(|(names, _)| *names));
    let names = names.flat_map(|word| [word.to_owned(), format!("r{word}")]);
    let mut all: Vec<String> = names.chain(["bind", "rbind", "idmap", "ridmap", COPY_UP].map(str::to_owned)).collect();
    all.extend(NO_OP_OPTIONS.map(str::to_owned));
    all.sort_unstable();
    all
}

/// Parses a propagation option.
pub(super) fn propagation(word: &str) -> Option<MountAttrs> {
    let find = |word: &str| PROPAGATIONS.iter().find(|(name, _)| *name == word).map(|(_, kind)| *kind);
    let (kind, recursive) = match find(word) {
        Some(kind) => (kind, false),
        None => (find(word.strip_prefix('r')?)?, true),
    };
    Some(MountAttrs { propagation: kind, recursive, ..MountAttrs::default() })
}

/// Adds an attribute option to `change`; later options override earlier ones. Returns `None` for any other option.
fn attribute(word: &str, change: &mut MountAttrs) -> Option<()> {
    if let Some((_, value)) = ATIME_OPTIONS.iter().find(|(name, _)| *name == word) {
        change.clear |= libc::MOUNT_ATTR__ATIME;
        change.set = (change.set & !libc::MOUNT_ATTR__ATIME) | value;
        return Some(());
    }
    let (sets, _, bit) = ATTRIBUTES.iter().find(|(set, clear, _)| [*set, *clear].contains(&word))?;
    let (to, from) =
        if *sets == word { (&mut change.set, &mut change.clear) } else { (&mut change.clear, &mut change.set) };
    *to |= bit;
    *from &= !bit;
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(kind: &str, source: &str, options: &[&str]) -> Mount {
        let options = options.iter().map(|&word| word.to_owned()).collect();
        Mount {
            destination: "/there".into(),
            kind: kind.to_owned(),
            source: source.into(),
            options,
            ..Mount::default()
        }
    }

    fn check(kind: &str, source: &str, options: &[&str]) -> Result<FileSystem, String> {
        file_system(&mount(kind, source, options), Path::new("/bundle"))
    }

    #[test]
    fn bind_mounts_are_private_by_default() {
        let private = MountAttrs { propagation: libc::MS_PRIVATE, recursive: true, ..MountAttrs::default() };
        let plain = check("bind", "data", &["rbind", "rw"]).expect("a mount");
        assert_eq!((plain.kind, plain.whole, plain.source), (None, true, "/bundle/data".into()));
        assert_eq!(plain.changes, [MountAttrs { clear: libc::MOUNT_ATTR_RDONLY, ..MountAttrs::default() }, private]);
        let slave = check("none", "/srv", &["bind", "rslave", "rro", "nosuid"]).expect("a mount");
        assert_eq!((slave.whole, slave.changes.len()), (false, 3));
        assert_eq!(slave.changes[0], MountAttrs { set: libc::MOUNT_ATTR_NOSUID, ..MountAttrs::default() });
        assert_eq!(
            slave.changes[1],
            MountAttrs { set: libc::MOUNT_ATTR_RDONLY, recursive: true, ..MountAttrs::default() }
        );
        assert_eq!(
            slave.changes[2],
            MountAttrs { propagation: libc::MS_SLAVE, recursive: true, ..MountAttrs::default() }
        );
    }

    #[test]
    fn other_types_keep_their_data_options_and_the_last_flag_wins() {
        let tmpfs =
            check("tmpfs", "", &["nosuid", "strictatime", "mode=755", "size=64k", "ro", "rw"]).expect("a mount");
        assert_eq!((tmpfs.kind.as_deref(), tmpfs.data.as_str()), (Some("tmpfs"), "mode=755,size=64k"));
        assert_eq!((tmpfs.source.as_path(), tmpfs.copies), (Path::new("tmpfs"), false));
        assert!(check("tmpfs", "", &["tmpcopyup"]).expect("a mount").copies);
        let set = libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_STRICTATIME;
        let clear = libc::MOUNT_ATTR__ATIME | libc::MOUNT_ATTR_RDONLY;
        assert_eq!(tmpfs.changes, [MountAttrs { set, clear, ..MountAttrs::default() }]);
        assert!(check("cgroup", "cgroup", &["ro"]).expect("a mount").changes[0].recursive);
    }

    #[test]
    fn invalid_mounts_are_rejected() {
        for (result, why) in [
            (check("", "", &[]), "it has no type"),
            (check("tmpfs", "", &["lazytime"]), "the option lazytime is not supported"),
            (check("bind", "/a", &["size=5"]), "invalid bind mount option size=5"),
        ] {
            assert_eq!(result, Err(format!("mount on /there: {why}")));
        }
    }
}
