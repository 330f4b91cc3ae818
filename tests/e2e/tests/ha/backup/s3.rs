//! Snapshots in S3, on a real seaweedfs in the sandbox.

use std::path::Path;

use corten_e2e::servers::{Api, block_on};
use corten_testkit::Background;
use http::Method;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::*;

pub(crate) const ACCESS_KEY: &str = "tester";
pub(crate) const SECRET_KEY: &str = "testers-secret";
/// Below this name, a host name selects a bucket.
pub(crate) const DOMAIN: &str = "s3.test";

/// Starts seaweedfs with the bucket `backups`. Returns it and its URL.
pub(crate) fn serve(host: &Sandbox, weed: &Path) -> Result<(Background, String)> {
    let (dir, address) = (host.dir().join("seaweedfs"), host.address());
    let credentials = json!({"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY});
    let identity =
        json!({"name": "tester", "credentials": [credentials], "actions": ["Admin", "Read", "Write", "List"]});
    let credentials = json!({"accessKey": "writer", "secretKey": SECRET_KEY});
    let writer = json!({"name": "writer", "credentials": [credentials], "actions": ["Write", "List"]});
    fs::create_dir(&dir)?;
    fs::write(dir.join("s3.json"), json!({"identities": [identity, writer]}).to_string())?;
    // It writes sockets and logs to /tmp, so `dir` takes that place.
    let weed = |args: &str| {
        let script = format!("exec 3<\"$0\" && mount --bind \"$1\" /tmp && cd /tmp && exec /proc/self/fd/3 {args}");
        host.inside(["unshare", "--mount", "sh", "-c", &script]).args([weed, &dir]).env("HOME", "/tmp")
    };
    let options = format!("-s3.domainName={DOMAIN} -master.volumeSizeLimitMB=64 -volume.minFreeSpace=1MiB");
    let program = weed(&format!("server -ip={address} -master.peers=none -dir=/tmp -s3 -s3.config=s3.json {options}"));
    let server = host.in_background(&program, &dir.join("log"))?;
    let shell = weed(&format!("shell -master={address}:9333 -filer={address}:8888"));
    let shell = shell.input("s3.bucket.create -name backups\ns3.bucket.list\n");
    eventually("seaweedfs has the bucket", 2 * TIMEOUT, || {
        host.enter(|| Ok(std::net::TcpStream::connect((address, 8333))?))?;
        ensure!(shell.run()?.contains("backups"));
        Ok(())
    })?;
    Ok((server, format!("http://{address}:8333")))
}

/// Creates 18 MB that compress to about half, which needs a multipart upload.
fn create_random_data(sandbox: &Sandbox) -> Result<()> {
    block_on(sandbox, async || {
        let api = Api::new(sandbox, TIMEOUT).await?;
        for number in 0..20 {
            let value: String = (0..14_000_u32)
                .map(|index| hex::encode(Sha256::digest([number, index].map(u32::to_le_bytes).concat())))
                .collect();
            let object = json!({"metadata": {"name": format!("random-{number}")}, "data": {"value": value}});
            api.call(Method::POST, CONFIG_MAPS, &object).await?;
        }
        Ok(())
    })
}

/// The key `writer` may write and delete, but not read.
fn a_failed_verification_keeps_the_previous_snapshot(server: &Sandbox) -> Result<()> {
    let file = server.dir().join("writer-credentials");
    fs::write(&file, format!("aws_access_key_id = writer\naws_secret_access_key = {SECRET_KEY}\n"))?;
    let before = corten(server, "snapshot list s3://backups -o json").run()?;
    let save = format!("snapshot save s3://backups/large --snapshot-s3-credentials-file {}", file.display());
    let error = corten(server, &save).fail()?;
    assert!(error.contains("cannot be read back"), "{error}");
    assert_eq!(corten(server, "snapshot list s3://backups -o json").run()?, before);
    Ok(())
}

fn save_and_restore(lan: &Lan, weed: &Path) -> Result<()> {
    let (old, new) = (&lan.hosts[0], &lan.hosts[1]);
    let (_server, url) = serve(&lan.outside, weed)?;
    let mut page = Page::load("operations/snapshots.md")?;
    confine(&mut page, old, old)?;
    for (text, with) in
        [("https://s3.example.com", &*url), ("= ACCESS_KEY", "= tester"), ("= SECRET_KEY", "= testers-secret")]
    {
        page.replace(text, with);
    }
    assert!(page.program(old, "s3://")?.env("NO_PROXY", "*").run()?.contains("s3://backups/corten/manual.snapshot"));

    old.terminate()?;
    old.up().args(["--detach", "--snapshot-interval=1s", "--snapshot-retention=2"]).env("NO_PROXY", "*").run()?;
    wait_for_retention(old)?;
    assert!(list(old)?.iter().any(|name| name.ends_with("/manual.snapshot")));
    old.terminate()?;
    start(old, &["--snapshot-interval=0"])?;
    create_random_data(old)?;
    let saved = objects(old)?;
    corten(old, "snapshot save s3://backups/large").run()?;
    let rows: Vec<Value> = serde_json::from_str(&corten(old, "snapshot list s3://backups -o json").run()?)?;
    assert!(rows.len() == 1 && rows[0]["size"].as_u64() > Some(8 << 20), "{rows:?}");
    assert!(corten(old, "snapshot list s3://absent").fail()?.contains("NoSuchBucket"));
    a_failed_verification_keeps_the_previous_snapshot(old)?;
    old.kill()?;

    let restore = |name: &str, secret: &str| {
        let program = corten(new, &format!("snapshot restore s3://backups/{name} --snapshot-s3-endpoint {url}"));
        program.env("AWS_ACCESS_KEY_ID", ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", secret).env("AWS_SESSION_TOKEN", "")
    };
    for (name, secret, text) in
        [("large", "", "no S3 credentials"), ("large", "wrong", "403"), ("absent", SECRET_KEY, "404")]
    {
        let error = restore(name, secret).fail()?;
        assert!(error.contains(text) && !new.data_dir().exists(), "{error}");
    }
    restore("large", SECRET_KEY).run()?;
    new.start()?;
    assert!(objects(new)? == saved);
    Ok(())
}

#[test]
fn snapshots_are_saved_to_and_restored_from_a_bucket() {
    let Some((weed, lan)) = Sandbox::tool("CORTEN_SEAWEEDFS").zip(Lan::new(2)) else { return };
    save_and_restore(&lan, &weed).unwrap();
}
