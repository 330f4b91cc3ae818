//! `corten image` without a cluster.

use std::fs;

use anyhow::ensure;

use super::content::{Content, digest, sample_layer};
use super::server::Server;
use super::{check, contains, image, pull, shell, write};

#[test]
fn import_reads_pipes() {
    check(|sandbox| {
        let archive = sandbox.image("v1").display().to_string();
        let piped = |producer: &str, file| {
            image(sandbox, &["import", file]).under([
                "bash",
                "-o",
                "pipefail",
                "-c",
                &format!("{producer} \"$0\" | \"$@\""),
                &archive,
            ])
        };
        for producer in ["head -c 100000", "true"] {
            contains(&piped(producer, "-").fail()?, &["standard input is not valid"])?;
        }
        ensure!(fs::read_dir(sandbox.data_dir().join("images/blobs/sha256"))?.count() == 0);
        for (producer, file) in [("cat", "-"), ("cat", "/dev/stdin"), ("gzip -1c", "-")] {
            contains(&piped(producer, file).run()?, &["localhost/testbox:v1 sha256:"])?;
            image(sandbox, &["rm", "localhost/testbox:v1"]).run()?;
        }
        Ok(())
    });
}

#[test]
fn import_reads_and_verifies_directories() {
    check(|sandbox| {
        let (mut content, layer) = (Content::default(), sample_layer("a"));
        let id = content.image("v1", std::slice::from_ref(&layer)).id;
        let layout = content.layout(sandbox, "v1")?;
        contains(&image(sandbox, &["import", &layout]).fail()?, &["--name"])?;
        let import = image(sandbox, &["import", &layout, "--name", "app:1"]);
        write(sandbox, &format!("layout/blobs/{}", digest(&layer).replace(':', "/")), sample_layer("b"))?;
        contains(&import.fail()?, &[&digest(&layer), "corrupt"])?;
        content.layout(sandbox, "v1")?;
        assert_eq!(import.run()?, format!("docker.io/library/app:1 {id}\n"));
        let saved =
            shell(sandbox, &format!("mkdir saved && cd saved && tar xf '{}' && pwd", sandbox.image("v1").display()))?;
        contains(&image(sandbox, &["import", saved.trim()]).run()?, &["localhost/testbox:v1 sha256:"])
    });
}

#[test]
fn pull_reports_progress_and_rm_takes_tags_and_ids() {
    check(|sandbox| {
        let (mut content, layer) = (Content::default(), sample_layer("a"));
        let id = content.image("v1", std::slice::from_ref(&layer)).id;
        content.tags.insert("alias".to_owned(), content.tags["v1"].clone());
        let server = Server::with_content(sandbox, &content)?;
        let (name, alias) = (server.image("v1"), server.image("alias"));
        let output = pull(sandbox, &name, "")?.output()?;
        assert_eq!(output.stdout, format!("{name} {id}\n"));
        contains(&output.stderr, &[&format!("Downloaded {:.19} (64.0 KiB)\n", digest(&layer)), "Unpacking\n"])?;
        assert_eq!(pull(sandbox, &alias, "")?.args(["-q"]).output()?.stderr, "");
        assert_eq!(image(sandbox, &["rm", &alias]).run()?, format!("Untagged {alias}\n"));
        contains(&image(sandbox, &["ls"]).run()?, &[&name])?;
        contains(&image(sandbox, &["rm", &alias, &id[7..19]]).fail()?, &["no such image", &format!("Removed {id}")])?;
        for directory in ["refs", "layers", "blobs/sha256"] {
            ensure!(fs::read_dir(sandbox.data_dir().join("images").join(directory))?.count() == 0, "{directory}");
        }
        Ok(())
    });
}
