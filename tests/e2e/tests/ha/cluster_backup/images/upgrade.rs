//! A claim of an earlier release is converted, beside a worker that still runs it.

use corten_e2e::releases;

use super::*;

#[test]
fn images_avoid_an_old_worker_and_take_the_data_of_an_old_claim() -> Result<()> {
    let programs = releases::binary(releases::SECOND).zip(Sandbox::tool("CORTEN_DOCKER"));
    let Some(((released, tools), mut lan)) = programs.zip(Lan::new(2)) else { return Ok(()) };
    let current = lan.hosts[0].set_program(&released);
    lan.hosts[1].set_program(&released);
    let server = lan.server();
    let image = tools.join("busybox.tar");
    server.corten_image([Path::new("import"), &image, Path::new("--data-dir"), &server.data_dir()]).run()?;
    crate::objects::start(server, &[])?;
    start(server, &claim("data", "local-path", "1Mi"), "node-1")?;
    run(server, "data", "echo old > file")?;
    lan.join(&lan.hosts[1])?;

    lan.hosts[0].terminate()?;
    lan.hosts[0].set_program(&current);
    let server = lan.server();
    server.resume()?;
    wait_for_support(server, "node-1")?;
    start(server, &claim("new", CLASS, "1Mi"), "node-2")?;
    expect(server, "pod/new", ".spec.nodeName", "node-1")?;
    let refusal = corten(server, "volume move demo/new --to node-2").fail()?;
    ensure!(refusal.contains("node-2 cannot have volumes of the class local-volume: upgrade"), "{refusal}");
    corten(server, "volume move demo/data --class local-volume").run()?;
    assert_eq!(eventually("the pod starts again", 2 * TIMEOUT, || run(server, "data", "cat file"))?, "old");
    take_snapshot(server, "converted", "data")
}
