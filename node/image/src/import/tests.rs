use std::fs;
use std::path::PathBuf;

use serde_json::json;
use sha2::{Digest, Sha256};

use super::*;
use crate::architecture;

fn tar_of(files: &[(&str, Vec<u8>)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, bytes) in files {
        let mut header = tar::Header::new_ustar();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o755);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header.set_cksum();
        builder.append_data(&mut header, name, bytes.as_slice()).expect("an entry");
    }
    builder.into_inner().expect("a tar")
}

fn digest(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// (layer, config) of a one-file image.
fn parts() -> (Vec<u8>, Vec<u8>) {
    let layer = tar_of(&[("hello", b"world".to_vec())]);
    let config = json!({
        "architecture": architecture(), "os": "linux",
        "config": {"Entrypoint": ["/hello"], "Env": ["A=b"], "WorkingDir": "/", "Volumes": {"/b": {}, "/a": {}}},
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", digest(&layer))]},
    });
    (layer, config.to_string().into_bytes())
}

fn docker_archive() -> Vec<u8> {
    let (layer, config) = parts();
    let manifest = json!([{"Config": "config.json", "RepoTags": ["localhost/hello:1"], "Layers": ["l/layer.tar"]}]);
    tar_of(&[("config.json", config), ("l/layer.tar", layer), ("manifest.json", manifest.to_string().into_bytes())])
}

/// Builds an archive of images that share one layer, given as (name, diff ID that the config claims).
fn other_archive(images: &[(&str, &str)]) -> Vec<u8> {
    let mut files = vec![("layer".to_owned(), parts().0)];
    let mut manifest = Vec::new();
    for (name, diff_id) in images {
        let config = json!({
            "architecture": architecture(), "os": "linux", "author": name, "config": {"Entrypoint": ["/other"]},
            "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{diff_id}")]},
        });
        let path = format!("{}.json", files.len());
        manifest.push(json!({"Config": path, "RepoTags": [name], "Layers": ["layer"]}));
        files.push((path, config.to_string().into_bytes()));
    }
    files.push(("manifest.json".to_owned(), json!(manifest).to_string().into_bytes()));
    let files: Vec<_> = files.iter().map(|(name, bytes)| (name.as_str(), bytes.clone())).collect();
    tar_of(&files)
}

/// Counts a store's references, blobs and layers.
fn counts(dir: &Path) -> [usize; 3] {
    let count = |subdir: &str| fs::read_dir(dir.join("store").join(subdir)).expect("a directory").count();
    ["refs", "blobs/sha256", "layers"].map(count)
}

fn oci_archive(broken: bool) -> Vec<u8> {
    let (layer, config) = parts();
    let blob = |bytes: &[u8]| format!("blobs/sha256/{}", digest(bytes));
    let part = |kind: &str, bytes: &[u8]| json!({"mediaType": kind, "digest": format!("sha256:{}", digest(bytes)), "size": bytes.len()});
    let manifest = json!({
        "schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": part("application/vnd.oci.image.config.v1+json", &config),
        "layers": [part("application/vnd.oci.image.layer.v1.tar", &layer)],
    })
    .to_string()
    .into_bytes();
    let mut descriptor = part("application/vnd.oci.image.manifest.v1+json", &manifest);
    descriptor["annotations"] = json!({"org.opencontainers.image.ref.name": "localhost/hello:2"});
    let index = json!({"schemaVersion": 2, "manifests": [descriptor]}).to_string().into_bytes();
    let layer = if broken { b"not the layer".to_vec() } else { layer };
    tar_of(&[
        ("oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#.to_vec()),
        (&blob(&parts().0), layer.clone()),
        (&blob(&config), config.clone()),
        (&blob(&manifest), manifest.clone()),
        ("index.json", index),
    ])
}

fn import(bytes: &[u8]) -> (tempfile::TempDir, ImageStore, Result<Vec<(ImageRef, Image)>>) {
    let dir = tempfile::tempdir().expect("a directory");
    let archive: PathBuf = dir.path().join("image.tar");
    fs::write(&archive, bytes).expect("written");
    let store = ImageStore::open(dir.path().join("store")).expect("a store");
    let imported = store.import(&archive, None);
    (dir, store, imported)
}

#[test]
fn both_archive_formats_give_the_same_image() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: needs root");
        return;
    }
    let (_one, docker_store, docker) = import(&docker_archive());
    let (_two, _, oci) = import(&oci_archive(false));
    let (docker, oci) = (docker.expect("imported"), oci.expect("imported"));
    assert_eq!(docker[0].0.to_string(), "localhost/hello:1");
    assert_eq!(oci[0].0.to_string(), "localhost/hello:2");
    assert_eq!(docker[0].1, oci[0].1);
    assert_eq!(docker[0].1.entrypoint, ["/hello"]);
    assert_eq!(docker[0].1.volumes, ["/a", "/b"]);

    let found = docker_store.catalog.find("localhost/hello:1").expect("readable").expect("there");
    let layers = docker_store.layers(&found.id).expect("unpacked");
    assert_eq!(fs::read_to_string(layers[0].join("hello")).expect("a file"), "world");
    assert_eq!(docker_store.catalog.find("localhost/hello:9").expect("readable"), None);
}

#[test]
fn a_blob_with_a_wrong_digest_is_rejected_and_leaves_nothing() {
    let (dir, store, imported) = import(&oci_archive(true));
    let error = imported.expect_err("refused").to_string();
    assert!(error.contains("the archive lacks blob sha256:"), "{error}");
    assert_eq!(store.catalog.list().expect("readable"), []);
    assert_eq!(fs::read_dir(dir.path().join("store/blobs/sha256")).expect("a directory").count(), 0);
}

#[test]
fn a_failed_import_leaves_nothing() {
    let (layer, config) = parts();
    let manifest = json!([{"Config": "config.json", "RepoTags": ["No name"], "Layers": ["layer"]}]);
    let manifest = manifest.to_string().into_bytes();
    let nameless = tar_of(&[("config.json", config.clone()), ("layer", layer), ("manifest.json", manifest)]);
    // The first file takes two blocks and is followed by an invalid header.
    let broken = [&tar_of(&[("config.json", config)])[..1024], &[b'x'; 512][..]].concat();
    for archive in [nameless, broken] {
        let (dir, _, imported) = import(&archive);
        imported.expect_err("refused");
        assert_eq!(counts(dir.path()), [0, 0, 0]);
    }
}

#[test]
fn concurrent_imports_succeed() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: needs root");
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let archives = [docker_archive(), oci_archive(false), oci_archive(true), docker_archive()];
    let paths: Vec<PathBuf> = (0..archives.len()).map(|number| dir.path().join(format!("{number}.tar"))).collect();
    for (path, bytes) in paths.iter().zip(&archives) {
        fs::write(path, bytes).expect("written");
    }
    let store = ImageStore::open(dir.path().join("store")).expect("a store");
    let imported: Vec<bool> = std::thread::scope(|scope| {
        let tasks: Vec<_> = paths.iter().map(|path| scope.spawn(|| store.import(path, None).is_ok())).collect();
        tasks.into_iter().map(|task| task.join().expect("no panic")).collect()
    });
    assert_eq!((imported[0], imported[1], imported[3]), (true, true, true));
    for image in store.catalog.list().expect("readable") {
        let layers = store.layers(&image.id).expect("unpacked");
        assert_eq!(fs::read_to_string(layers[0].join("hello")).expect("a file"), "world");
    }
}

#[test]
fn removal_deletes_only_unshared_blobs_and_layers() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: needs root");
        return;
    }
    let (dir, store, imported) = import(&docker_archive());
    let id = imported.expect("imported")[0].1.id.clone();
    let other = dir.path().join("other.tar");
    fs::write(&other, other_archive(&[("localhost/other:1", &digest(&parts().0))])).expect("written");
    let shares_layer = store.import(&other, None).expect("imported")[0].1.id.clone();
    let counts = || counts(dir.path());
    assert_eq!(counts(), [2, 5, 1], "a manifest and a config each, and one layer");
    store.remover().remove(&id).expect("removed");
    assert_eq!(counts(), [1, 3, 1]);
    assert_eq!(store.layers(&shares_layer).expect("whole").len(), 1);
    store.remover().remove(&shares_layer).expect("removed");
    store.remover().remove(&shares_layer).expect("again");
    assert_eq!(counts(), [0, 0, 0]);
}

#[test]
fn an_untagged_image_stays_available_by_digest_until_removed() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: needs root");
        return;
    }
    let (dir, store, imported) = import(&docker_archive());
    let old = imported.expect("imported")[0].1.id.clone();
    let newer = dir.path().join("newer.tar");
    let (name, layer) = ("localhost/hello:1", digest(&parts().0));
    let find = |name: &str| store.catalog.find(name).expect("readable").expect("there");
    let two = other_archive(&[(name, &layer), ("localhost/broken:1", &digest(b"another"))]);
    fs::write(&newer, two).expect("written");
    let why = store.import(&newer, None).expect_err("refused").to_string();
    assert!(why.contains("its content is sha256:"), "{why}");
    assert_eq!((find(name).id, counts(dir.path())), (old.clone(), [1, 3, 1]), "all, or nothing");
    fs::write(&newer, other_archive(&[(name, &layer)])).expect("written");
    let new = store.import(&newer, None).expect("imported")[0].1.id.clone();
    assert_eq!(find(name).id, new);
    let Image { tags, digests, .. } = find(&old);
    assert!(tags.is_empty() && digests.len() == 1, "{tags:?} {digests:?}");
    assert_eq!(find(&digests[0]).id, old);
    store.remover().remove(&old).expect("removed");
    assert_eq!(counts(dir.path()), [1, 3, 1]);
    assert_eq!(find(name).tags, [name]);
}

#[test]
fn unsynced_layers_are_unpacked_again_after_a_reboot() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: needs root");
        return;
    }
    let (dir, store, imported) = import(&docker_archive());
    let id = imported.expect("imported")[0].1.id.clone();
    let hello = |store: &ImageStore| store.layers(&id).expect("unpacked")[0].join("hello");
    let next_boot = || {
        let boots = dir.path().join("store/fresh");
        let this = fs::read_dir(&boots).expect("a directory").next().expect("a boot").expect("readable");
        fs::rename(this.path(), boots.join("earlier")).expect("renamed");
        ImageStore::open(dir.path().join("store")).expect("a store")
    };
    fs::write(hello(&store), "").expect("emptied");
    let store = next_boot();
    assert_eq!(fs::read_to_string(hello(&store)).expect("a file"), "world");
    store.layers.unsynced.sync().expect("on disk");
    fs::write(hello(&store), "as it was").expect("written");
    assert_eq!(fs::read_to_string(hello(&next_boot())).expect("a file"), "as it was");
}

#[test]
fn a_diff_id_that_is_a_path_deletes_nothing() {
    // Relative to the layers directory, this path is the archive itself.
    let (dir, _, imported) = import(&other_archive(&[("localhost/evil:1", "../../image.tar")]));
    imported.expect_err("refused");
    assert!(dir.path().join("image.tar").exists());
    assert_eq!(counts(dir.path()), [0, 0, 0]);
}

#[test]
fn sweep_removes_unreferenced_parts_and_damaged_images() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: needs root");
        return;
    }
    let (dir, store, imported) = import(&docker_archive());
    let id = imported.expect("imported")[0].1.id.clone();
    store.blobs.write(&mut &b"left by a pull"[..]).expect("written");
    fs::create_dir(dir.path().join("store/layers").join(digest(b"left"))).expect("created");
    store.remover().sweep().expect("swept");
    assert_eq!(counts(dir.path()), [1, 3, 1]);
    fs::write(store.blobs.path(&id).expect("a path"), "").expect("written");
    assert_eq!(store.catalog.list().expect("readable"), []);
    store.remover().sweep().expect("swept");
    assert_eq!(counts(dir.path()), [0, 0, 0]);
}

#[test]
fn a_repeated_layer_gets_a_directory_for_each_position() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: needs root");
        return;
    }
    let (one, other) = (parts().0, tar_of(&[("hello", b"other".to_vec())]));
    let ids = [&one, &other, &one].map(|layer| format!("sha256:{}", digest(layer)));
    let config = json!({
        "architecture": architecture(), "os": "linux", "rootfs": {"type": "layers", "diff_ids": ids},
    });
    let layers = ["one", "other", "one"];
    let manifest = json!([{"Config": "config.json", "RepoTags": ["localhost/twice:1"], "Layers": layers}]);
    let [config, manifest] = [config, manifest].map(|value| value.to_string().into_bytes());
    let files = [("config.json", config), ("one", one), ("other", other), ("manifest.json", manifest)];
    let (_dir, store, imported) = import(&tar_of(&files));
    let layers = store.layers(&imported.expect("imported")[0].1.id).expect("unpacked");
    let contents = layers.iter().map(|layer| fs::read_to_string(layer.join("hello")).expect("a file"));
    assert_eq!(contents.collect::<Vec<_>>(), ["world", "other", "world"]);
}

#[test]
fn invalid_archives_are_rejected_with_their_file_name() {
    for junk in [b"junk".to_vec(), Vec::new(), tar_of(&[("a", Vec::new())]), vec![0x1f, 0x8b, 1, 2]] {
        let (_dir, _, imported) = import(&junk);
        let error = imported.expect_err("refused").to_string();
        assert!(error.contains("image.tar"), "{error}");
    }
}

#[test]
fn an_import_keeps_its_blobs_while_other_images_come_and_go() {
    /// Calls a function when it is read.
    struct Pause<F>(F);
    impl<F: FnMut()> Read for Pause<F> {
        fn read(&mut self, _: &mut [u8]) -> std::io::Result<usize> {
            (self.0)();
            Ok(0)
        }
    }
    let manifest = json!([{"Config": "config.json", "RepoTags": ["empty"], "Layers": []}]).to_string();
    let archive = tar_of(&[("config.json", br#"{"rootfs": {}}"#.to_vec()), ("manifest.json", manifest.into_bytes())]);
    let dir = tempfile::tempdir().expect("a directory");
    let store = ImageStore::open(dir.path().join("store")).expect("a store");
    let import_and_remove = || store.remover().remove(&store.load(&archive[..], "other").unwrap()[0].1.id).unwrap();
    let (config, rest) = archive.split_at(1024);
    store.load(config.chain(Pause(import_and_remove)).chain(rest), "slow").expect("imported");
    assert_eq!(counts(dir.path()), [1, 2, 0]);
}
