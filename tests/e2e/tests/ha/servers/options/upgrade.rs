//! The upgrade of servers that have different options.

use anyhow::ensure;
use corten_e2e::cluster::TIMEOUT;
use corten_e2e::releases;
use corten_e2e::servers::leader;
use corten_testkit::eventually;

use super::super::{assert_mentions, check};
use super::{config, doctor, option, starts, wait_for_servers, write_file};

#[test]
fn servers_that_disagree_keep_their_values_until_one_is_chosen() {
    let Some(released) = releases::binary(releases::SECOND) else { return };
    check(4, |lan| {
        let current = lan.outside.program().to_owned();
        for host in &mut lan.hosts {
            host.set_program(&released);
        }
        // A new server inherits the pool, but not the passphrase.
        let passphrase = write_file(lan.server(), "passphrase", "correct horse")?;
        lan.start_servers(3, &["--load-balancer-pool=172.30.0.200/32", "--snapshot-passphrase-file", &passphrase])?;
        for index in 0..3 {
            leader(&lan.hosts[..3])?;
            lan.hosts[index].terminate()?;
            lan.hosts[index].set_program(&current);
            lan.hosts[index].resume()?;
            if index < 2 {
                assert_mentions(&config(lan.server(), "set overlay-port 4790").fail()?, &["upgrade", "node-3"]);
            }
        }
        let servers = &lan.hosts[..3];
        for server in servers {
            eventually("the common options are in the store", TIMEOUT, || {
                ensure!(option(server, "load-balancer-pool")?.starts_with("172.30.0.200/32 from server"));
                Ok(())
            })?;
            let difference =
                format!("snapshot-passphrase-file (node-1: {passphrase}; node-2: default; node-3: default)");
            assert_mentions(&doctor(server)?, &["OptionsDiffer", &difference]);
        }
        assert_eq!(option(&servers[0], "snapshot-passphrase-file")?, format!("{passphrase} from node-1 only"));
        assert_eq!(option(&servers[1], "snapshot-passphrase-file")?, "none from default");

        config(&servers[1], &format!("set snapshot-passphrase-file {passphrase}")).run()?;
        wait_for_servers(&servers[0])?;
        for server in servers {
            ensure!(!doctor(server)?.contains("Option") && starts(server) == 2, "{}", doctor(server)?);
        }
        assert_mentions(&lan.hosts[3].join_as_server(lan.server())?.fail()?, &["install the server's version"]);

        config(&servers[2], "set overlay-port 4790").run().map(drop)
    });
}
