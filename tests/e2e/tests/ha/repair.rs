//! `corten store verify` and `corten store repair`.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use corten_testkit::Sandbox;
use serde_json::Value;

use crate::objects::{config_maps, corten, create_config_maps, in_sandbox, refuses, start};

/// Returns the store's files with this extension, oldest first.
pub(crate) fn store_files(sandbox: &Sandbox, extension: &str) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(sandbox.data_dir().join("store"))?.flatten().map(|entry| entry.path());
    let mut paths: Vec<PathBuf> =
        entries.filter(|path| path.extension().is_some_and(|found| found == extension)).collect();
    paths.sort();
    Ok(paths)
}

/// Flips a bit halfway through the used part of a file.
pub(crate) fn flip(path: &Path) -> Result<()> {
    let bytes = fs::read(path)?;
    let middle = bytes.iter().rposition(|byte| *byte != 0).context("the file is empty")? / 2;
    Ok(fs::File::options().write(true).open(path)?.write_all_at(&[bytes[middle] ^ 1], middle as u64)?)
}

fn verify(sandbox: &Sandbox) -> Result<Value> {
    let output = corten(sandbox, "store verify -o json").output()?;
    let report: Value = serde_json::from_str(&output.stdout).with_context(|| output.all())?;
    assert_eq!(output.code, i32::from(report["intact"] != true), "{report}");
    Ok(report)
}

mod smoke {
    use super::*;

    #[test]
    fn writes_after_a_repair_survive_checkpoints_and_restarts() {
        in_sandbox(|sandbox| {
            start(sandbox, &[])?;
            create_config_maps(sandbox, "before", 150, 20_000)?;
            assert_eq!(verify(sandbox)?["intact"], true);
            assert!(corten(sandbox, "store repair").fail()?.contains("is in use"));
            sandbox.kill()?;
            flip(&store_files(sandbox, "wal")?[0])?;
            assert!(sandbox.resume().unwrap_err().to_string().contains("corten store verify"));
            refuses(sandbox, &corten(sandbox, "store verify"), "later writes are lost")?;
            refuses(sandbox, &corten(sandbox, "snapshot save").args([sandbox.dir().join("snapshot")]), "is corrupt")?;
            let output = corten(sandbox, "store repair").run()?;
            assert!(output.contains("Kept: ") && output.contains("Lost: "), "{output}");

            sandbox.resume()?;
            let kept = config_maps(sandbox, "before")?;
            assert!((1..150).contains(&kept.len()) && kept[kept.len() - 1] == format!("before-{:03}", kept.len() - 1));
            let first = store_files(sandbox, "ckp")?;
            create_config_maps(sandbox, "after", 150, 130_000)?;
            sandbox.terminate()?;
            let checkpoints = store_files(sandbox, "ckp")?;
            assert!(checkpoints.len() == 2 && !first.contains(&checkpoints[1]), "{checkpoints:?}");

            // Damage to one checkpoint is reported, and loses nothing.
            flip(&checkpoints[1])?;
            let report = verify(sandbox)?;
            assert!(report["damage"].is_null() && report["redundantDamage"][0].is_string(), "{report}");
            sandbox.resume()?;
            assert_eq!((config_maps(sandbox, "before")?, config_maps(sandbox, "after")?.len()), (kept, 150));
            assert_eq!(verify(sandbox)?["intact"], true);

            sandbox.kill()?;
            store_files(sandbox, "wal")?.iter().try_for_each(fs::remove_file)?;
            assert!(sandbox.resume().unwrap_err().to_string().contains("is missing"));
            Ok(())
        });
    }

    #[test]
    fn empty_state_files_do_not_make_the_cluster_unusable() {
        in_sandbox(|sandbox| {
            start(sandbox, &[])?;
            create_config_maps(sandbox, "saved", 1, 10)?;
            let snapshot = sandbox.dir().join("snapshot");
            let empty = || {
                sandbox.kill()?;
                ["corten.json", "store/VERSION"]
                    .iter()
                    .try_for_each(|name| anyhow::Ok(fs::write(sandbox.data_dir().join(name), "")?))
            };
            empty()?;
            assert_eq!(verify(sandbox)?["intact"], true);
            corten(sandbox, "store repair").run()?;
            corten(sandbox, "snapshot save").args([&snapshot]).run()?;
            sandbox.start()?;
            assert_eq!(config_maps(sandbox, "saved")?.len(), 1);
            empty()?;
            corten(sandbox, "snapshot restore").args([&snapshot]).run()?;
            sandbox.start()?;
            assert_eq!(config_maps(sandbox, "saved")?.len(), 1);

            sandbox.kill()?;
            fs::write(sandbox.data_dir().join("store/VERSION"), "3\n")?;
            assert!(sandbox.resume().unwrap_err().to_string().contains("format version 3"));
            refuses(sandbox, &corten(sandbox, "store repair"), "format version 3")?;
            fs::remove_dir_all(sandbox.data_dir().join("store"))?;
            assert!(sandbox.resume().unwrap_err().to_string().contains("corten snapshot restore"));
            Ok(())
        });
    }
}
