use std::fs;
use std::os::unix::fs::{MetadataExt, chown, symlink};

use rustix::fs::{CWD, FileType, Mode, XattrFlags, makedev, mknodat, setxattr};

use super::*;
use crate::extract::extract_tar;

/// `cap_net_raw=ep`.
const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 0x20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

#[test]
fn an_upper_directory_survives_a_round_trip_through_a_layer() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: needs root");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let [lower, upper, copy] = ["lower", "upper", "copy"].map(|name| dir.path().join(name));
    for path in [lower.join("replaced"), upper.join("replaced"), upper.join("skipped"), copy.clone()] {
        fs::create_dir_all(path).unwrap();
    }
    for path in ["gone", "edited", "replaced/old"] {
        fs::write(lower.join(path), "old").unwrap();
    }
    let long = "n".repeat(200);
    for path in ["edited", "replaced/new", "skipped/file", &long] {
        fs::write(upper.join(path), "new").unwrap();
    }
    chown(upper.join("edited"), Some(3_000_000), Some(7)).unwrap();
    setxattr(upper.join("edited"), "security.capability", &CAPABILITY, XattrFlags::empty()).unwrap();
    setxattr(upper.join("replaced"), "trusted.overlay.opaque", b"y", XattrFlags::empty()).unwrap();
    fs::hard_link(upper.join(&long), upper.join("other")).unwrap();
    symlink(&long, upper.join("symlink")).unwrap();
    mknodat(CWD, upper.join("gone"), FileType::CharacterDevice, Mode::empty(), 0).unwrap();
    mknodat(CWD, upper.join("device"), FileType::CharacterDevice, Mode::RUSR, makedev(1, 3)).unwrap();

    let options = DiffOptions { max_mtime: Some(1000), excluded: vec!["/skipped".into()] };
    let (mut first, mut second) = (Vec::new(), Vec::new());
    write_diff(&upper, &options, &mut first).unwrap();
    let mut archive = tar::Archive::new(first.as_slice());
    let names = archive.entries().unwrap().map(|entry| entry.unwrap().path().unwrap().display().to_string());
    assert_eq!(
        names.collect::<Vec<_>>().join(" "),
        format!("device edited .wh.gone {long} other replaced/ replaced/.wh..wh..opq replaced/new symlink")
    );
    extract_tar(first.as_slice(), &copy, &Tree::default()).unwrap();
    write_diff(&copy, &DiffOptions::default(), &mut second).unwrap();
    assert!(first == second, "the unpacked layer gives another tar");

    let merged = Tree::open(&[copy.clone(), lower.clone()]).unwrap();
    let (edited, _) = merged.info("edited".as_ref()).unwrap().unwrap();
    assert_eq!((edited.uid, edited.gid, edited.mtime), (3_000_000, 7, 1000));
    assert_eq!(edited.xattrs, [(b"security.capability".to_vec(), CAPABILITY.to_vec())]);
    assert!(merged.stat("gone".as_ref()).unwrap().is_none());
    assert_eq!(Vec::from_iter(merged.child("replaced".as_ref()).unwrap().names().unwrap()), ["new"]);
    assert_eq!(fs::metadata(copy.join("other")).unwrap().nlink(), 2);
    assert_eq!(fs::metadata(copy.join("device")).unwrap().rdev(), makedev(1, 3));

    let changes = list_changes(&upper, &[lower], &["/skipped".into(), long.into()]).unwrap();
    let changes: Vec<_> = changes.iter().map(|change| format!("{:?} {}", change.kind, change.path.display())).collect();
    assert_eq!(
        changes.join(", "),
        "Added /device, Modified /edited, Deleted /gone, Added /other, Modified /replaced, Added /replaced/new, \
         Deleted /replaced/old, Added /symlink"
    );
}

#[test]
fn symlinks_resolve_inside_the_tree() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("a/b")).unwrap();
    for (link, target) in [("absolute", "/a"), ("a/up", "../../../etc"), ("deep", "a/b"), ("loop", "loop")] {
        symlink(target, dir.path().join(link)).unwrap();
    }
    let tree = Tree::open(&[dir.path().to_owned()]).unwrap();
    for (path, resolved) in [("absolute/b", "a/b"), ("a/up/x", "etc/x"), ("deep/../c", "a/c"), ("/../..", "")] {
        assert_eq!(tree.resolve(Path::new(path)).unwrap(), Path::new(resolved), "{path}");
    }
    assert!(tree.resolve(Path::new("loop")).is_err());
    assert!(tree.child("..".as_ref()).is_err());
}
