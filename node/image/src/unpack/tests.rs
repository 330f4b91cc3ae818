use std::fs;
use std::io::Seek;
use std::os::unix::fs::{FileTypeExt, MetadataExt};

use tar::EntryType;

use super::*;

/// A tar of (path, content or link target, kind).
fn tar_of(entries: &[(&str, &str, EntryType)]) -> File {
    let mut builder = tar::Builder::new(tempfile::tempfile().expect("a temporary file"));
    for (path, content, kind) in entries {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(*kind);
        header.set_mode(if *kind == EntryType::Directory { 0o755 } else { 0o644 });
        header.set_mtime(1_000_000);
        let bytes = if kind.is_file() { content.as_bytes() } else { &[] };
        header.set_size(bytes.len() as u64);
        // Written by hand: the builder's own methods refuse the hostile names this tests.
        let raw = header.as_mut_bytes();
        raw[..path.len()].copy_from_slice(path.as_bytes());
        if !kind.is_file() {
            raw[157..157 + content.len()].copy_from_slice(content.as_bytes());
        }
        header.set_uid(0);
        header.set_gid(0);
        header.set_cksum();
        builder.append(&header, bytes).expect("an entry");
    }
    let mut file = builder.into_inner().expect("a tar");
    file.rewind().expect("seekable");
    file
}

fn root() -> bool {
    let root = rustix::process::geteuid().is_root();
    if !root {
        eprintln!("skipped: needs root");
    }
    root
}

#[test]
fn files_directories_and_links_are_unpacked() {
    if !root() {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let blob = tar_of(&[
        ("etc/", "", EntryType::Directory),
        ("etc/motd", "hello", EntryType::Regular),
        ("etc/link", "motd", EntryType::Symlink),
        ("etc/hard", "etc/motd", EntryType::Link),
        ("deep/er/file", "x", EntryType::Regular),
    ]);
    uncompressed(blob, dir.path(), &[]).expect("unpacked");
    let at = |name: &str| dir.path().join(name);
    assert_eq!(fs::read_to_string(at("etc/link")).expect("readable"), "hello");
    assert_eq!(fs::metadata(at("etc/hard")).expect("there").nlink(), 2);
    assert_eq!(fs::metadata(at("etc")).expect("there").mtime(), 1_000_000);
    assert_eq!(fs::read_to_string(at("deep/er/file")).expect("readable"), "x");
}

#[test]
fn whiteouts_take_overlayfs_form() {
    if !root() {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let blob = tar_of(&[("a/.wh.gone", "", EntryType::Regular), ("b/.wh..wh..opq", "", EntryType::Regular)]);
    uncompressed(blob, dir.path(), &[]).expect("unpacked");
    let gone = fs::symlink_metadata(dir.path().join("a/gone")).expect("there");
    assert!(gone.file_type().is_char_device() && gone.rdev() == 0);
    let mut mark = [0; 1];
    rustix::fs::getxattr(dir.path().join("b"), "trusted.overlay.opaque", &mut mark[..]).expect("marked");
    assert_eq!(&mark, b"y");
}

#[test]
fn whiteouts_hide_only_lower_layers() {
    if !root() {
        return;
    }
    let opaque = |path: PathBuf| {
        let mut mark = [0; 1];
        rustix::fs::getxattr(path, "trusted.overlay.opaque", &mut mark[..]).is_ok_and(|_| &mark == b"y")
    };
    let dir = tempfile::tempdir().expect("a directory");
    let blob = tar_of(&[
        (".wh.before", "", EntryType::Regular),
        ("before/", "", EntryType::Directory),
        ("before/file", "x", EntryType::Regular),
        ("after/", "", EntryType::Directory),
        ("after/file", "x", EntryType::Regular),
        (".wh.after", "", EntryType::Regular),
        ("file", "x", EntryType::Regular),
        (".wh.file", "", EntryType::Regular),
        (".wh..wh.plnk", "", EntryType::Regular),
    ]);
    uncompressed(blob, dir.path(), &[]).expect("unpacked");
    let at = |name: &str| dir.path().join(name);
    assert!(opaque(at("before")) && opaque(at("after")), "the lower layers' contents are hidden");
    assert!(!opaque(dir.path().to_owned()));
    for name in ["before/file", "after/file", "file"] {
        assert_eq!(fs::read_to_string(at(name)).expect(name), "x");
    }
    assert_eq!(fs::read_dir(dir.path()).expect("read").count(), 3);
}

#[test]
fn overlayfs_xattrs_are_dropped() {
    if !root() {
        return;
    }
    let mut builder = tar::Builder::new(tempfile::tempfile().expect("a temporary file"));
    let attributes: [(&str, &[u8]); 3] = [
        ("SCHILY.xattr.user.color", b"red"),
        ("SCHILY.xattr.trusted.overlay.redirect", b"/elsewhere"),
        ("SCHILY.xattr.trusted.overlay.opaque", b"y"),
    ];
    builder.append_pax_extensions(attributes).expect("extensions");
    let mut header = tar::Header::new_ustar();
    header.set_size(1);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    builder.append_data(&mut header, "file", &b"x"[..]).expect("an entry");
    let mut blob = builder.into_inner().expect("a tar");
    blob.rewind().expect("seekable");
    let dir = tempfile::tempdir().expect("a directory");
    uncompressed(blob, dir.path(), &[]).expect("unpacked");
    let has = |name: &str| {
        let mut value = [0; 16];
        rustix::fs::getxattr(dir.path().join("file"), name, &mut value[..]).is_ok()
    };
    assert!(!has("trusted.overlay.redirect") && !has("trusted.overlay.opaque"));
    // Not every file system has them.
    eprintln!("user attributes kept: {}", has("user.color"));
}

#[test]
fn no_entry_reaches_outside() {
    if !root() {
        return;
    }
    let outer = tempfile::tempdir().expect("a directory");
    let dir = outer.path().join("layer");
    let attacks: &[&[(&str, &str, EntryType)]] = &[
        &[("../escaped", "x", EntryType::Regular)],
        &[("/../escaped", "x", EntryType::Regular)],
        &[("out", "..", EntryType::Symlink), ("out/escaped", "x", EntryType::Regular)],
        &[("out", "/", EntryType::Symlink), ("out/escaped", "x", EntryType::Regular)],
        &[("a", "../escaped", EntryType::Symlink), ("a", "x", EntryType::Regular)],
        &[("a", "../../etc/passwd", EntryType::Link)],
        &[("out", "/proc/self/cwd", EntryType::Symlink), ("out/escaped", "x", EntryType::Regular)],
    ];
    for attack in attacks {
        fs::create_dir(&dir).expect("a directory");
        let _ = uncompressed(tar_of(attack), &dir, &[]);
        assert!(!outer.path().join("escaped").exists(), "{attack:?}");
        assert!(!Path::new("/escaped").exists(), "{attack:?}");
        fs::remove_dir_all(&dir).expect("removed");
    }
}

#[test]
fn a_whiteout_must_name_an_entry() {
    for name in [".wh.", ".wh..", ".wh..."] {
        let outer = tempfile::tempdir().unwrap();
        let directory = outer.path().join("layer");
        fs::create_dir(&directory).unwrap();
        let error = uncompressed(tar_of(&[(name, "", EntryType::Regular)]), &directory, &[]).unwrap_err();
        assert!(error.to_string().contains("invalid whiteout"), "{name}: {error}");
    }
}

#[test]
fn endless_padding_is_refused() {
    let directory = tempfile::tempdir().expect("a directory");
    let error = uncompressed(io::repeat(0), directory.path(), &[]).expect_err("refused");
    assert!(corten_base::chain(&error).contains("more than 64 MiB follow"), "{error}");
}
