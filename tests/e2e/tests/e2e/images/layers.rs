//! Mounted trees, compared with containerd's.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use corten_image::ImageStore;
use corten_testkit::Sandbox;
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_string, fsmount, fsopen};
use serde_json::json;

use super::containerd::{Containerd, compare};
use super::content::{Content, Tar, digest};
use super::server::Server;
use super::{check, contains, image, pull, shell, write};

fn tar() -> Tar {
    Tar::default()
}

/// One line per file of an overlay of these directories. The mount is never attached anywhere.
fn tree(directories: &[PathBuf]) -> Result<String> {
    // An overlay needs two layers.
    let empty = tempfile::tempdir()?;
    let lower = directories.iter().map(PathBuf::as_path).chain([empty.path()]).map(File::open);
    let lower = lower.collect::<Result<Vec<_>, _>>()?;
    let names: Vec<_> = lower.iter().map(|file| format!("/proc/self/fd/{}", file.as_raw_fd())).collect();
    let overlay = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(&overlay, "lowerdir", names.join(":"))?;
    fsconfig_create(&overlay)?;
    let mount = fsmount(&overlay, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    let mut lines = Vec::new();
    describe(Path::new(&format!("/proc/self/fd/{}", mount.as_raw_fd())), "", &mut lines)?;
    lines.sort();
    Ok(lines.concat())
}

fn describe(directory: &Path, prefix: &str, lines: &mut Vec<String>) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let (path, name) = (entry.path(), format!("{prefix}/{}", entry.file_name().as_encoded_bytes().escape_ascii()));
        let meta = path.symlink_metadata().with_context(|| name.clone())?;
        let mut line = format!("{name} {:o} {}:{}", meta.mode(), meta.uid(), meta.gid());
        if meta.is_dir() {
            // containerd gives omitted directories the current time, so times are compared for files only.
            describe(&path, &name, lines)?;
        } else {
            let content =
                if meta.is_file() { digest(&fs::read(&path)?) } else { format!("{:?}", fs::read_link(&path).ok()) };
            line += &format!(
                " {content} links={} dev={} time={}.{}",
                meta.nlink(),
                meta.rdev(),
                meta.mtime(),
                meta.mtime_nsec()
            );
        }
        lines.push(line + "\n");
        let (mut keys, mut value) = ([0; 1024], [0; 1024]);
        let length = rustix::fs::llistxattr(&path, &mut keys[..])?;
        for key in keys[..length].split(|byte| *byte == 0).filter(|key| !key.is_empty()) {
            let length = rustix::fs::lgetxattr(&path, key, &mut value[..])?;
            lines.push(format!("{name} {}={}\n", key.escape_ascii(), value[..length].escape_ascii()));
        }
    }
    Ok(())
}

fn stored_tree(sandbox: &Sandbox, id: &str) -> Result<String> {
    tree(&ImageStore::open(sandbox.data_dir().join("images"))?.layers(id)?)
}

/// Pulls an image with both programs. Returns its tree if they agree.
fn same_tree(sandbox: &Sandbox, containerd: &Containerd<'_>, layers: &[Vec<u8>]) -> Result<String> {
    let mut content = Content::default();
    let id = content.image("v1", layers).id;
    let name = Server::with_content(sandbox, &content)?.image("v1");
    containerd.pull(&name).run()?;
    pull(sandbox, &name, "")?.under(["sh", "-c", "umask 077 && exec \"$@\"", "sh"]).run()?;
    let (actual, expected) = (stored_tree(sandbox, &id)?, tree(&containerd.directories(layers)?)?);
    ensure!(actual == expected, "corten:\n{actual}\ncontainerd:\n{expected}");
    Ok(actual)
}

#[test]
fn containerd_agrees_on_omitted_parent_directories() {
    compare(|sandbox, containerd| {
        let base =
            tar().directory("tmp", 0o1777, 0).pax(&[("SCHILY.xattr.user.a", b"b")]).directory("home/app", 0o2750, 1000);
        let base = base.directory("usr/lib", 0o711, 5).link(b'2', "lib", "usr/lib").directory("gone", 0o700, 6);
        let base = base
            .file("was-file", "x")
            .directory("opaque/sub", 0o700, 7)
            .directory("var", 0o750, 8)
            .file("var/a", "")
            .finish();
        let middle = tar().file(".wh.gone", "").file("opaque/.wh..wh..opq", "").file("var/.wh.a", "").finish();
        let paths = ["tmp/a", "home/app/new/a", "lib/a", "gone/a", "was-file/a", "opaque/sub/a", "late/a"];
        let top = paths.iter().fold(tar(), |tar, path| tar.file(path, "x")).directory("late", 0o700, 9).finish();
        let first = same_tree(sandbox, containerd, &[base.clone(), middle, top.clone()])?;
        contains(
            &first,
            &["/tmp 41777 0:0", "/home/app 42750 1000:1000", "/home/app user.a=b", "/var 40750 8:8", "/gone 40755 0:0"],
        )?;
        // The same layer on other parents, on none, and twice in one image.
        let other = tar().directory("tmp", 0o700, 3).finish();
        contains(&same_tree(sandbox, containerd, &[other.clone(), top.clone()])?, &["/tmp 40700 3:3"])?;
        contains(&same_tree(sandbox, containerd, std::slice::from_ref(&top))?, &["/tmp 40755 0:0"])?;
        contains(&same_tree(sandbox, containerd, &[other, top.clone(), base, top])?, &["/tmp 41777 0:0"])
    });
}

#[test]
fn containerd_agrees_on_unusual_entries() {
    compare(|sandbox, containerd| {
        // cap_dac_override and cap_fowner make the byte 0x0a.
        let capability = [&[1, 0, 0, 2, 0x0a][..], &[0; 15]].concat();
        let attributes = tar()
            .pax(&[("SCHILY.xattr.security.capability", &capability), ("uid", b"3000000"), ("path", b"new\nline\xff")])
            .entry(b'0', "ignored", b"x", |header| header.set_mode(0o106_755))
            .pax(&[
                ("SCHILY.xattr.user.a", b"1\n2=\0"),
                ("SCHILY.xattr.user.empty", b""),
                ("SCHILY.xattr.trusted.a", b"x"),
            ])
            .file("xattrs", "")
            .pax(&[
                ("SCHILY.xattr.user.a", b"x"),
                ("SCHILY.xattr.security.a", b"x"),
                ("SCHILY.xattr.com.apple.a", b"x"),
            ])
            .link(b'2', "symlink", "xattrs")
            .pax(&[("mtime", b"1234.5"), ("size", b"3"), ("path", b"")])
            .entry(b'0', "pax-size", b"abc", |header| header.set_size(0))
            .pax(&[("mtime", b"-5.5")])
            .entry(b'0', "base-256", b"", |header| header.set_uid(4_000_000_000))
            .entry(b'g', "global/header", b"8 uid=7\n", |header| header.set_path("header").unwrap())
            .entry(b'6', "fifo", b"", |_| {})
            .entry(b'3', "device", b"", |header| header.set_device_minor(300).unwrap())
            .entry(b'0', "target", b"x", |header| header.set_mode(0o600))
            .link(b'1', "hard", "/./target")
            .link(b'1', "hard-symlink", "symlink");
        let structure = tar()
            .directory("./", 0o700, 1)
            .entry(0, "old/", b"", |header| header.as_mut_bytes()[257..265].fill(0))
            .entry(0, "old/file", b"x", |_| {})
            .entry(b'5', "sized", b"", |header| header.set_size(4096))
            .file("/absolute//./file", "x")
            .file("replaced/deep/file", "x")
            .file("replaced", "now a file")
            .link(b'2', "dangling", "/not/yet")
            .file("dangling/file", "x")
            .link(b'2', "dangling", "old/../sized")
            .file("dangling/second", "x");
        let unpadded = tar().file("unpadded", "abc").0;
        let half_padded = [tar().file("half", "abc").0, vec![0; 100]].concat();
        let one_end_block = [tar().file("one", "").0, vec![0; 512]].concat();
        let trailing = [tar().file("trailing", "").finish(), b"junk".to_vec()].concat();
        let layers =
            [attributes.finish(), structure.finish(), unpadded, half_padded, one_end_block, trailing, tar().finish()];
        let expected = [
            r"/new\nline\xff 106755 3000000:0",
            r"security.capability=\x01\x00\x00\x02\n",
            r"/xattrs user.a=1\n2=\x00",
            "/old 40755",
            "/not/yet/file ",
            "/sized/second ",
            &format!("/unpadded 100755 0:0 {}", digest(b"abc")),
        ];
        contains(&same_tree(sandbox, containerd, &layers)?, &expected)
    });
}

#[test]
fn containerd_agrees_on_the_formats_of_gnu_tar() {
    compare(|sandbox, containerd| {
        let long = "n".repeat(90);
        // Enough runs for a map of several blocks.
        let script = format!(
            "mkdir -p files/{long} && cd files && echo x > {long}/{long} && ln -s {long}/{long} link
             truncate -s 1000000 holes sparse
             for n in $(seq 60); do echo $n | dd of=sparse bs=16K seek=$n conv=notrunc status=none; done"
        );
        shell(sandbox, &script)?;
        let sparse = format!("/sparse 100644 0:0 {}", digest(&fs::read(sandbox.dir().join("files/sparse"))?));
        let archive = |options: &str| {
            shell(sandbox, &format!("tar -C files --mode=644 -cf layer.tar {options}"))?;
            anyhow::Ok(fs::read(sandbox.dir().join("layer.tar"))?)
        };
        for version in ["0.0", "0.1", "1.0"] {
            let layer = archive(&format!("-H posix -S --sparse-version={version} ."))?;
            ensure!(layer.len() < 1_000_000, "tar found no holes");
            contains(&same_tree(sandbox, containerd, &[layer])?, &[&sparse])?;
        }
        for options in ["-H gnu .", "-H ustar --exclude=link .", "-H v7 sparse"] {
            contains(&same_tree(sandbox, containerd, &[archive(options)?])?, &[&sparse])?;
        }
        // containerd rejects the old GNU sparse format.
        let mut content = Content::default();
        let id = content.image("v1", &[archive("-H gnu -S .")?]).id;
        image(sandbox, &["import", &content.layout(sandbox, "v1")?, "--name", "sparse"]).run()?;
        contains(&stored_tree(sandbox, &id)?, &[&sparse])
    });
}

#[test]
fn containerd_also_rejects_damaged_layers() {
    compare(|sandbox, containerd| {
        let whole = tar().file("a", [1; 600]).finish();
        let sparse = |map: &[u8]| {
            let records = [("GNU.sparse.size", &b"10"[..]), ("GNU.sparse.numblocks", b"1"), ("GNU.sparse.map", map)];
            tar().pax(&records).file("a", "abc").finish()
        };
        for (layer, reason) in [
            (whole[..700].to_vec(), "truncated"),
            (whole[..400].to_vec(), "invalid tar header"),
            ([b"b", &whole[1..]].concat(), "invalid tar header"),
            (tar().entry(b'x', "pax", b"99 a=b\n", |_| {}).file("a", "").finish(), "invalid PAX record"),
            (sparse(b"9,3"), "invalid sparse file map"),
            (sparse(b"0,2"), "invalid sparse file map"),
            (tar().link(b'1', "a", "missing").finish(), "No such file"),
            (tar().link(b'2', "a", "a").file("a/b", "").finish(), "symbolic links"),
        ] {
            let mut content = Content::default();
            content.image("v1", &[layer]);
            let name = Server::with_content(sandbox, &content)?.image("v1");
            contains(&containerd.pull(&name).fail()?, &["failed to extract layer"])?;
            contains(&pull(sandbox, &name, "")?.fail()?, &[reason])?;
        }
        ensure!(fs::read_dir(sandbox.data_dir().join("images/layers"))?.count() == 0);
        Ok(())
    });
}

#[test]
fn layers_of_the_last_release_stay_until_a_reboot_and_are_not_reused() {
    check(|sandbox| {
        let layers = [tar().directory("tmp", 0o1777, 0).finish(), tar().file("tmp/a", "x").finish()];
        let mut content = Content::default();
        let id = content.image("v1", &layers).id;
        // A store as release 0.1.0 wrote it.
        for (digest, (_, bytes)) in &content.blobs {
            write(sandbox, &format!("old/blobs/{}", digest.replace(':', "/")), bytes)?;
        }
        let reference = json!({"name": "localhost/a:1", "manifest": content.tags["v1"], "config": id});
        write(sandbox, "old/refs/localhost%2Fa:1", reference.to_string())?;
        let unpack_old = || write(sandbox, &format!("old/layers/{}/tmp/a", &digest(&layers[1])[7..]), "x");
        let (mounted, root) = (PathBuf::from(unpack_old()?), sandbox.dir().join("old"));

        let store = ImageStore::open(&root)?;
        contains(&tree(&store.layers(&id)?)?, &["/tmp 41777 0:0", "/tmp/a "])?;
        ImageStore::open(&root)?.remover().sweep()?;
        ensure!(mounted.exists(), "removed under a running container");

        fs::create_dir(root.join("fresh/earlier-boot"))?;
        let store = ImageStore::open(&root)?;
        ensure!(!mounted.exists() && fs::read_dir(root.join("layers"))?.count() == 2);

        unpack_old()?;
        store.remover().remove(&id)?;
        ensure!(fs::read_dir(root.join("layers"))?.count() == 0);
        Ok(())
    });
}

#[test]
fn an_image_without_layers_mounts_as_an_empty_tree() {
    check(|sandbox| {
        let mut content = Content::default();
        let id = content.image("v1", &[]).id;
        image(sandbox, &["import", &content.layout(sandbox, "v1")?, "--name", "empty"]).run()?;
        assert_eq!(stored_tree(sandbox, &id)?, "");
        Ok(())
    });
}
