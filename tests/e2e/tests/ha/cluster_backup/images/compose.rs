//! A compose volume that is converted, expanded and created again.

use super::*;

#[test]
fn one_key_chooses_a_volume_with_a_limit() {
    check(1, 1, |lan, _| {
        let host = lan.server();
        let file = host.dir().join("compose.yaml");
        fs::write(host.dir().join("Dockerfile"), "FROM busybox\nRUN mkdir /data && echo seed > /data/file\n")?;
        let compose = |storage: &str, words: &str| {
            let service = "{build: ., command: sleep 3600, volumes: ['data:/data'], stop_grace_period: 1s}";
            fs::write(&file, format!("services: {{db: {service}}}\nvolumes: {{data: {{{storage}}}}}\n"))?;
            let flags = [Path::new("compose"), Path::new("--data-dir"), &host.data_dir(), Path::new("-f"), &file];
            let program = host.inside([host.program()]).args(flags).args(["-p", "shop"]);
            anyhow::Ok(program.args(words.split(' ')).timeout(4 * TIMEOUT))
        };
        let has = |content: &str, mebibytes: u64| {
            eventually("the service has its volume", 2 * TIMEOUT, || {
                assert_eq!(compose("", "exec db cat /data/file")?.run()?.trim(), content);
                let size = compose("", "exec db stat -f -c %b,%S /data")?.run()?;
                ensure!(size.trim() == format!("{},4096", mebibytes << 8), "{size}");
                Ok(())
            })
        };
        let [small, large] = ["10m", "1100Mi"].map(|size| format!("x-corten-storage: local-volume:{size}"));
        compose(&small, "up -d --wait")?.run()?;
        has("seed", 276)?;
        compose(&small.replace("10m", "20m"), "up -d --wait")?.run()?;
        has("seed", 296)?;
        compose(&small, "up -d --wait")?.run()?;
        compose("", "down --volumes")?.run()?;

        compose("", "up -d --wait")?.run()?;
        compose("", "exec db cp /etc/hostname /data/file")?.run()?;
        let written = compose("", "exec db cat /data/file")?.run()?;
        let refusal = compose(&large, "up -d --wait")?.fail()?;
        let command = refusal.split('`').nth(1).and_then(|command| command.strip_prefix("corten "));
        corten(host, command.with_context(|| refusal.clone())?).run()?;
        compose(&large, "up -d --wait")?.run()?;
        has(written.trim(), 2456)
    });
}
