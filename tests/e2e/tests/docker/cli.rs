//! `corten run`, `ps`, `logs`, `exec`, `stop` and `rm`.

use std::time::Duration;

use anyhow::{Result, ensure};
use corten_testkit::{Program, eventually};
use serde_json::{Value, json};

use crate::common::Host;
use crate::images::with_registry;

const TIMEOUT: Duration = Duration::from_secs(120);

/// `corten VERB OPTIONS… ARGUMENTS…`. The options are split at spaces.
fn corten(host: &Host, line: &str, arguments: &[&str]) -> Program {
    let mut words = line.split(' ');
    host.sandbox.corten(words.next().unwrap_or_default(), words).args(arguments)
}

/// `corten run --rm OPTIONS busybox sh -c SCRIPT`.
fn run(host: &Host, options: &str, script: &str) -> Program {
    corten(host, format!("run --pull=never --rm {options}").trim_end(), &["busybox", "sh", "-c", script])
}

/// Returns the exit code and both streams.
fn outcome(program: &Program) -> Result<(i32, String, String)> {
    program.output().map(|output| (output.code, output.stdout, output.stderr))
}

#[test]
fn run_passes_streams_signals_and_exit_codes() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    assert_eq!(outcome(&run(&host, "", "echo out; echo err >&2; exit 3"))?, (3, "out\n".into(), "err\n".into()));
    let input = "0123456789\n".repeat(100_000);
    ensure!(run(&host, "-i", "cat").input(&input).run()? == input, "the input was changed");
    assert!(run(&host, "-it", "test -t 0 && test -t 1 && echo terminal").in_terminal().run()?.contains("terminal\r\n"));
    for (line, code, message) in [
        ("run --pull=never --rm busybox absent", 127, "not found"),
        ("run --pull=never --rm busybox /etc", 126, "/etc"),
        ("run --pull=never localhost/absent", 125, "No such image"),
        ("run --pull=never -it busybox", 125, "not a TTY"),
    ] {
        let (found, _, error) = outcome(&corten(&host, line, &[]))?;
        ensure!(found == code && error.contains(message), "{line}: {found} {error}");
    }

    let log = host.sandbox.dir().join("signals.log");
    let program = run(&host, "", "trap 'exit 7' TERM; echo ready; sleep 600 & wait");
    let client = host.sandbox.in_background(&program, &log)?;
    eventually("the container is ready", TIMEOUT, || {
        ensure!(std::fs::read_to_string(&log)? == "ready\n");
        Ok(())
    })?;
    host.sh(&format!("kill -TERM {}", client.pid()))?;
    assert_eq!(client.wait(TIMEOUT)?, 7);
    assert_eq!(corten(&host, "ps -aq", &[]).run()?, "");
    Ok(())
}

#[test]
fn a_detached_container_has_its_options_and_can_be_managed() -> Result<()> {
    let Some((host, _registry)) = with_registry(false)? else { return Ok(()) };
    host.sh("docker tag busybox localhost:5000/app; docker push localhost:5000/app; docker rmi localhost:5000/app")?;
    host.write("variables", "# comment\nA=file\nB=two words\n")?;
    let work = host.work_dir().display().to_string();
    let options = format!(
        "run -d --name web --env-file {work}/variables -e A=option -e PASSED -v {work}:/work:ro -v /data -w /work \
         -u 1000:1000 -p 127.0.0.1:8080:80 --restart on-failure:2 -m 64m --cpus 0.5 -l team=a --entrypoint sh"
    );
    let script = "trap 'echo stopped; exit' TERM; echo one; echo two >&2; sleep 600 & wait";
    let (code, id, progress) =
        outcome(&corten(&host, &options, &["localhost:5000/app", "-c", script]).env("PASSED", "3"))?;
    ensure!(code == 0 && progress.contains("Downloaded newer image for localhost:5000/app:latest"), "{progress}");
    let fields = "{{.HostConfig.RestartPolicy}} {{.HostConfig.Memory}} {{.HostConfig.NanoCPUs}} {{len .Mounts}}";
    assert_eq!(host.sh(&format!("docker container inspect -f '{fields}' web"))?, "{on-failure 2} 67108864 500000000 2");

    assert_eq!(corten(&host, "ps -q", &[]).env("DOCKER_HOST", "unix:///absent").run()?, format!("{id:.12}\n"));
    assert!(corten(&host, "ps", &[]).run()?.contains("127.0.0.1:8080->80/tcp   web\n"));
    let list: Value = serde_json::from_str(&corten(&host, "ps -o json", &[]).run()?)?;
    assert_eq!(list[0]["Labels"], json!({"team": "a"}));

    let exec = |options: &str, script: &str| corten(&host, options, &["web", "sh", "-c", script]);
    assert_eq!(
        exec("exec", "echo $A $B $PASSED $PWD $(id -u) *").run()?,
        "option two words 3 /work 1000 registry registry.yml variables\n"
    );
    let program = exec("exec -i -e C=4 -u 0 -w /", "echo $C $PWD $(id -u) $(cat); echo err >&2; exit 5").input("in");
    assert_eq!(outcome(&program)?, (5, "4 / 0 in\n".into(), "err\n".into()));
    assert!(exec("exec -it", "tty").in_terminal().run()?.contains("/dev/pts/"));

    eventually("the log is written", TIMEOUT, || {
        ensure!(outcome(&corten(&host, "logs web", &[]))? == (0, "one\n".into(), "two\n".into()));
        Ok(())
    })?;
    assert_eq!(corten(&host, "logs --since 2100-01-01T00:00:00Z web", &[]).run()?, "");
    let log = host.sandbox.dir().join("follow.log");
    let follower = host.sandbox.in_background(&corten(&host, "logs -f --since 1h web", &[]), &log)?;
    assert!(corten(&host, "rm web", &[]).fail()?.contains("running"));
    assert_eq!(corten(&host, "stop -t 100 web", &[]).run()?, "web\n");
    assert_eq!(follower.wait(TIMEOUT)?, 0);
    assert!(std::fs::read_to_string(&log)?.ends_with("stopped\n"));
    let last = corten(&host, "logs -t --tail 1 web", &[]).run()?;
    ensure!(last.ends_with("Z stopped\n") && last.lines().count() == 1, "{last}");

    let (code, removed, error) = outcome(&corten(&host, "rm -v absent web", &[]))?;
    ensure!((code, removed.as_str()) == (1, "web\n") && error.contains("No such container: absent"), "{error}");
    assert_eq!(corten(&host, "rm -f absent", &[]).run()?, "");
    assert_eq!(host.sh("docker volume ls -q")?, "");
    Ok(())
}
