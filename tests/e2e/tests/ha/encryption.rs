//! Encryption at rest, and Secret volumes in memory.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use corten_e2e::cluster::{TIMEOUT, get, kubectl};
use corten_testkit::{Lan, Sandbox, eventually};
use serde_json::json;

use crate::objects::{config_maps, corten, create_config_maps, files, in_sandbox, start, start_pod};

const PASSWORD: &str = "correct-horse-battery-staple";
const TMPFS_MAGIC: u64 = 0x0102_1994;
const TOKEN: &str = "var/run/secrets/kubernetes.io/serviceaccount/token";

/// Returns the files on the data disk that contain one of these texts.
fn files_with(sandbox: &Sandbox, texts: &[&str]) -> Result<Vec<PathBuf>> {
    let has_text = |content: &[u8]| {
        let content = String::from_utf8_lossy(content);
        texts.iter().any(|text| content.contains(text))
    };
    Ok(files(&sandbox.data_dir())?.into_iter().filter(|(_, content)| has_text(content)).map(|(path, _)| path).collect())
}

fn is_in_memory(path: &Path) -> Result<bool> {
    Ok(u64::try_from(rustix::fs::statfs(path)?.f_type) == Ok(TMPFS_MAGIC))
}

fn mounts(sandbox: &Sandbox) -> Vec<String> {
    sandbox.leftovers().into_iter().filter(|leftover| leftover.starts_with("mount ")).collect()
}

mod smoke {
    use super::*;

    #[test]
    fn no_secret_or_token_is_on_the_data_disk() {
        in_sandbox(|sandbox| {
            sandbox.import("v1")?;
            start(sandbox, &[])?;
            kubectl(
                sandbox,
                &["create", "secret", "generic", "password", &format!("--from-literal=value={PASSWORD}")],
            )?;
            let volumes = [
                json!({"name": "secret", "secret": {"secretName": "password"}}),
                json!({"name": "disk", "emptyDir": {}}),
            ];
            let root = start_pod(sandbox, "reader", &volumes)?;
            assert_eq!(fs::read_to_string(root.join("secret/value"))?, PASSWORD);
            assert!(kubectl(sandbox, &["exec", "reader", "--", "/testbox", "env"])?.contains(PASSWORD));
            assert!(is_in_memory(&root.join("secret"))? && is_in_memory(&root.join(TOKEN))?);
            let (token, secret) = (fs::read_to_string(root.join(TOKEN))?, get(sandbox, &["secret/password"])?);
            let texts = [PASSWORD, secret["data"]["value"].as_str().unwrap(), &token];
            assert_eq!(files_with(sandbox, &texts)?, [] as [PathBuf; 0]);
            // The search finds what is on the disk.
            fs::write(root.join("disk/copy"), PASSWORD)?;
            assert_eq!(files_with(sandbox, &texts)?.len(), 1);
            fs::remove_file(root.join("disk/copy"))?;

            sandbox.kill()?;
            sandbox.resume()?;
            assert_eq!(
                kubectl(sandbox, &["exec", "reader", "--", "/testbox", "cat", "/secret/value"])?.trim(),
                PASSWORD
            );
            sandbox.corten("down", [""; 0]).run()?;
            assert_eq!((mounts(sandbox), files_with(sandbox, &texts)?), (vec![], vec![]));
            sandbox.resume()?;
            let read = || kubectl(sandbox, &["exec", "reader", "--", "/testbox", "cat", "/secret/value"]);
            assert_eq!(eventually("the pod restarts", TIMEOUT, read)?.trim(), PASSWORD);
            sandbox.corten("reset", ["--yes"]).run()?;
            assert_eq!(sandbox.leftovers(), [""; 0]);
            Ok(())
        });
    }

    #[test]
    fn a_rotated_key_replaces_the_old_one() {
        in_sandbox(|sandbox| {
            let key_file = sandbox.dir().join("keys");
            start(sandbox, &[&format!("--encryption-key-file={}", key_file.display())])?;
            kubectl(sandbox, &["create", "secret", "generic", "before", "--from-literal=value=1"])?;
            let old = fs::read_to_string(&key_file)?;
            corten(sandbox, "store rotate-key").run()?;
            kubectl(sandbox, &["create", "secret", "generic", "after", "--from-literal=value=2"])?;
            sandbox.kill()?;
            assert!(corten(sandbox, "store rotate-key").fail()?.contains("not running"));
            let new = fs::read_to_string(&key_file)?;
            assert!(new != old && new.len() == old.len() && !sandbox.data_dir().join("encryption.keys").exists());

            fs::write(&key_file, old)?;
            assert!(sandbox.resume().unwrap_err().to_string().contains("cannot decrypt"));
            fs::remove_file(&key_file)?;
            assert!(corten(sandbox, "store verify").fail()?.contains("is missing"));
            fs::write(&key_file, new)?;
            sandbox.resume()?;
            get(sandbox, &["secret/before", "secret/after"]).map(drop)
        });
    }
}

#[test]
fn each_of_three_servers_rotates_its_own_key_under_load() {
    let Some(lan) = Lan::new(3) else { return };
    let test = || {
        lan.start_servers(3, &[])?;
        kubectl(lan.server(), &["create", "namespace", "demo"])?;
        let keys = || {
            lan.hosts
                .iter()
                .map(|host| fs::read(host.data_dir().join("encryption.keys")))
                .collect::<Result<Vec<_>, _>>()
        };
        let old = keys()?;
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| create_config_maps(lan.server(), "during", 300, 1000));
            lan.hosts.iter().try_for_each(|host| corten(host, "store rotate-key").run().map(drop))?;
            writer.join().unwrap()
        })?;
        assert!(keys()?.iter().all(|key| !old.contains(key) && key.len() == old[0].len()));
        lan.hosts.iter().try_for_each(Sandbox::kill)?;
        lan.hosts.iter().try_for_each(|host| host.resume().map(drop))?;
        for host in &lan.hosts {
            assert_eq!(eventually("the server reads", TIMEOUT, || config_maps(host, "during"))?.len(), 300);
            corten(host, "store verify").run()?;
        }
        anyhow::Ok(())
    };
    test().unwrap();
}
