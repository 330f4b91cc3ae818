//! Growing a cluster that the first release created.

use corten_e2e::cluster::from_client;
use corten_e2e::releases;
use corten_e2e::servers::leader;
use corten_testkit::Program;

use super::{check, containers, create_namespace, deploy, read, schedule_pod, write};

#[test]
fn a_server_of_the_release_grows_to_three_without_restarting_a_container() {
    let Some(released) = releases::binary(releases::FIRST) else { return };
    check(3, |lan| {
        let current = lan.hosts[0].set_program(&released);
        let server = lan.server();
        // The release executes its shim from the run directory.
        Program::new(["mount", "-o", "remount,exec"]).args(server.run_dir().parent()).run()?;
        lan.hosts.iter().try_for_each(|host| host.import("v1").map(drop))?;
        let root = format!("/{}", server.name());
        let up = server.corten("up", ["--detach", "--node-name=node-1", "--cgroup-root", &root, "--kubeconfig"]);
        up.args([server.kubeconfig()]).run()?;
        create_namespace(server)?;
        let before = deploy(server)?;
        write(server, "released")?;
        server.kill()?;

        lan.hosts[0].set_program(&current);
        lan.start_servers(3, &[])?;
        let first = leader(&lan.hosts)?;
        assert_eq!(containers(&lan.hosts[2])?, before);
        from_client(&lan.hosts[2], &["get", "http://web/"])?;

        let [old, survivor, other] = [0, 1, 2].map(|distance| &lan.hosts[(first + distance) % 3]);
        old.kill()?;
        leader(&lan.hosts)?;
        read(survivor, "released")?;
        schedule_pod(survivor, "new", other)
    });
}
