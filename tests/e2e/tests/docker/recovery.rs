//! Containers across a crash, a stop and a reset of corten; the limits of access to them.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Result, ensure};
use corten_testkit::eventually;

use crate::common::Host;

const TIMEOUT: Duration = Duration::from_secs(60);

fn wait_for(host: &Host, script: &str, expected: &str) -> Result<()> {
    eventually(script, TIMEOUT, || {
        let output = host.sh(script)?;
        ensure!(output == expected, "it printed {output:?}");
        Ok(())
    })
}

#[test]
fn containers_survive_a_crash_and_follow_their_policies_after_a_stop() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let until_stop = "busybox sh -c 'until [ -e /work/stop ]; do sleep 0.05; done; echo stopped; exit 3'";
    host.sh(&format!(
        "docker run -d --init --name web -p 8080:80 --restart unless-stopped -v data:/data \
             --health-cmd 'test -e /healthy' --health-interval 50ms \
             busybox sh -c 'echo run >> /data/runs; echo run >> /runs; exec httpd -f -h /data'
         docker run -d --init --name once busybox sleep 999
         docker run -d --init --name halted --restart unless-stopped busybox sleep 999; docker stop halted
         docker run -d --name short -v $PWD:/work {until_stop}
         docker run -d --name removed --rm -v $PWD:/work -v /anonymous {until_stop}"
    ))?;
    let (fetch, list) =
        ("curl -fsS http://127.0.0.1:8080/runs", "docker ps -a --format '{{.Names}}={{.State}}' | sort | xargs");
    wait_for(&host, fetch, "run")?;
    let pids = host.sh("docker inspect -f '{{.State.Pid}}' web short removed")?;
    let pids: Vec<&str> = pids.lines().collect();

    host.sandbox.kill()?;
    assert_eq!(host.sh(fetch)?, "run");
    host.write("stop", "")?;
    wait_for(&host, &format!("! test -e /proc/{} && ! test -e /proc/{}", pids[1], pids[2]), "")?;
    host.sandbox.start()?;
    assert_eq!(host.sh(list)?, "halted=exited once=running short=exited web=running");
    assert_eq!(host.sh("docker wait short; docker logs short; docker volume ls -q")?, "3\nstopped\ndata");
    assert_eq!(host.sh("docker exec web touch /healthy; docker inspect -f '{{.State.Pid}}' web")?, pids[0]);
    wait_for(&host, "docker inspect -f '{{.State.Health.Status}}' web", "healthy")?;
    let error = host.sandbox.corten_image(["rm", "busybox", "--data-dir"]).args([host.sandbox.data_dir()]).fail()?;
    assert!(error.contains("remove the container first"), "{error}");

    host.sandbox.corten("down", [""; 0]).run()?;
    let running: Vec<String> = host.sandbox.leftovers().into_iter().filter(|item| !item.starts_with("file ")).collect();
    assert_eq!(running, [""; 0]);
    host.sandbox.start()?;
    wait_for(&host, list, "halted=exited once=exited short=exited web=running")?;
    wait_for(&host, fetch, "run\nrun")?;
    assert_eq!(host.sh("docker exec web cat /runs; docker wait once")?, "run\nrun\n143");

    host.sandbox.corten("reset", ["--yes"]).run()?;
    assert_eq!(host.sandbox.leftovers(), [""; 0]);
    Ok(())
}

#[test]
fn containers_that_vanish_as_in_a_power_loss_follow_their_policies() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.sh("docker run -d --init --name kept --restart on-failure busybox sh -c 'echo run >> /runs; sleep 999'
             docker run -d --name once busybox sleep 999
             docker run -d --name removed --rm -v /anonymous busybox sleep 999")?;
    wait_for(&host, "docker exec kept cat /runs", "run")?;
    let pids = host.sh("docker inspect -f '{{.State.Pid}}' kept once removed | xargs")?;
    host.sandbox.kill()?;
    // The shims go first, so that they record no exit.
    host.sh(&format!("kill -9 $(ps -o ppid= -p '{pids}'); kill -9 {pids} || true"))?;
    std::fs::remove_dir_all(host.sandbox.run_dir().join("runtime/docker"))?;
    host.sandbox.start()?;
    wait_for(&host, "docker exec kept cat /runs", "run\nrun")?;
    assert_eq!(
        host.sh("docker wait once; docker ps -a --format '{{.Names}}'; docker volume ls -q")?,
        "255\nonce\nkept"
    );
    host.sandbox.corten("reset", ["--yes"]).run()?;
    assert_eq!(host.sandbox.leftovers(), [""; 0]);
    Ok(())
}

#[test]
fn a_mounted_volume_outlives_a_crash_and_a_reset_keeps_its_files() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.write("share/file", "kept")?;
    host.sh("docker volume create -o type=tmpfs -o device=tmpfs memory
             docker volume create -o type=none -o device=$PWD/share -o o=bind,noexec share
             docker run -d --init --name first -v memory:/memory busybox sleep 999
             docker run -d --init -v share:/share busybox sleep 999
             docker exec first touch /memory/shared")?;
    host.sandbox.kill()?;
    assert!(host.sandbox.corten("shutdown", [""; 0]).fail()?.contains("2 Docker containers still run"));
    host.sandbox.start()?;
    let list = "docker run --rm -v memory:/memory busybox ls /memory";
    assert_eq!(host.sh(&format!("{list}; {list}; docker stop first; {list}"))?, "shared\nshared\nfirst");
    host.sandbox.kill()?;
    host.sandbox.corten("reset", ["--yes"]).run()?;
    assert_eq!((host.sandbox.leftovers(), host.sh("cat share/file")?), (Vec::new(), "kept".to_owned()));
    Ok(())
}

#[test]
fn copies_stay_inside_the_container() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.write("host/secret", "host")?;
    host.write("payload", "payload")?;
    let script = r#"ln -s "$1" /absolute; ln -s "../../../../../../..$1" /relative; ln -s "/proc/1/root$1" /magic; touch /ready; sleep 999"#;
    host.docker(["run", "-d", "--name", "box", "--pid", "host", "busybox", "sh", "-c", script, "sh"])
        .args([host.work_dir().join("host")])
        .run()?;
    wait_for(&host, "docker exec box ls /ready", "/ready")?;
    for state in ["running", "stopped"] {
        for link in ["absolute", "relative", "magic"] {
            let error = host.docker(["cp", &format!("box:/{link}/secret"), "stolen"]).fail()?;
            assert!(error.contains("Could not find the file"), "{state} {link}: {error}");
            // Tar entries pass through the link without the CLI's checks.
            let upload = format!("tar -c --transform 's,^,{link}/,' payload | docker cp - box:/");
            host.program(["sh", "-c", &upload]).fail()?;
        }
        let error =
            host.program(["sh", "-c", "tar -cP --transform 's,^,../,' payload | docker cp - box:/tmp"]).fail()?;
        assert!(error.contains("outside of the directory"), "{state}: {error}");
        host.sh("docker stop -t 0 box")?;
    }
    assert_eq!(host.sh("ls host")?, "secret");
    Ok(())
}

#[test]
fn a_reader_that_stalls_loses_no_output() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    // Longer than the stall timeout of a pod's attached reader.
    assert_eq!(host.sh("docker run --rm busybox head -c 3000000 /dev/zero | (sleep 12; wc -c)")?, "3000000");
    Ok(())
}

#[test]
fn an_error_reaches_a_client_that_is_still_sending() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.sh("docker create --name box busybox")?;
    let body = vec![b'x'; 4 << 20];
    // The second request fails during the extraction, on a thread of its own.
    for target in ["missing/archive?path=/", "box/archive?path=/missing"] {
        let mut socket = UnixStream::connect(host.socket())?;
        write!(socket, "PUT /containers/{target} HTTP/1.1\r\nHost: docker\r\nContent-Length: {}\r\n\r\n", body.len())?;
        socket.write_all(&body)?;
        let mut status = [0; 12];
        socket.read_exact(&mut status)?;
        assert_eq!(&status, b"HTTP/1.1 404", "{target}");
    }
    Ok(())
}

#[test]
fn only_root_and_the_chosen_group_may_use_the_api() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let public = tempfile::tempdir()?;
    std::fs::set_permissions(public.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    let socket = public.path().join("docker.sock");
    host.sandbox.corten("down", [""; 0]).run()?;
    let up =
        |group: &str| host.sandbox.up().args(["--detach", "--docker-group", group, "--docker-socket"]).args([&socket]);
    assert!(up("no-such-group").fail()?.contains("there is no group \"no-such-group\""));
    up("4242").run()?;
    let ping = |gid: &str, socket: &std::path::Path| {
        let user = ["setpriv", "--reuid", "4242", "--clear-groups", "--regid", gid];
        host.sandbox
            .inside(user)
            .args(["curl", "-fsS", "--noproxy", "*", "http://docker/_ping", "--unix-socket"])
            .args([socket])
    };
    assert_eq!(ping("4242", &socket).run()?, "OK");
    ping("4243", &socket).fail()?;
    ping("4242", &host.socket()).fail()?;
    host.sandbox.corten("reset", ["--yes"]).run()?;
    assert!(!socket.exists());
    Ok(())
}

#[test]
fn prune_keeps_the_volumes_of_a_container_whose_record_is_damaged() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let id = host.sh("docker create --pull never -v /data busybox true")?;
    let dir = host.sandbox.data_dir().join("corten-docker/containers").join(&id);
    host.sandbox.kill()?;
    std::fs::write(dir.join("container.json"), "{")?;
    host.sandbox.start()?;
    assert!(host.docker(["volume", "prune", "-f"]).fail()?.contains(&id));
    std::fs::remove_dir_all(dir)?;
    assert!(host.sh("docker volume prune -f")?.contains("Deleted Volumes"));
    Ok(())
}

#[test]
fn a_container_does_not_start_on_a_lost_volume() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.sh("docker run -d --init --name db --restart always -v data:/data busybox sleep 999
             docker exec db touch /data/row")?;
    host.sandbox.corten("down", [""; 0]).run()?;
    let (volume, aside) = (host.sandbox.data_dir().join("corten-docker/volumes/data"), host.work_dir().join("aside"));
    std::fs::rename(&volume, &aside)?;
    host.sandbox.start()?;
    let error = host.docker(["restart", "db"]).fail()?;
    assert!(error.contains("volume data: its data is missing") && !volume.exists(), "{error}");
    std::fs::rename(&aside, &volume)?;
    host.sh("docker restart db; docker exec db test -e /data/row").map(drop)
}
