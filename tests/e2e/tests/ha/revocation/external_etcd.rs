//! Revocation on servers that share an external etcd.

use anyhow::Result;

use super::{ADD_DEV, Client, PODS, revoke, root, token};
use crate::external_etcd::Etcd;
use crate::servers::{assert_mentions, check};

#[test]
fn a_revocation_reaches_every_server_and_outlasts_a_restart() {
    check(2, |lan| {
        let Some(etcd) = Etcd::start(&lan.outside)? else { return Ok(()) };
        let [first, second] = &lan.hosts[..] else { unreachable!() };
        etcd.up(first).run()?;
        lan.join_server(second)?;
        let issue = || -> Result<_> {
            let dev = Client::with_token(lan, token(&root(second, ADD_DEV).run()?)?);
            Ok([dev, Client::with_certificate(lan, &second.data_dir().join("pki/admin"))?])
        };
        let statuses = |client: &Client<'_>| anyhow::Ok([client.status(first, PODS)?, client.status(second, PODS)?]);
        let revoked = issue()?;
        for (client, name) in revoked.iter().zip(["dev", "admin.conf"]) {
            let streams = vec![client.watch(first)?, client.watch(second)?];
            assert_mentions(&revoke(&root(first, "user revoke").args([name]), streams)?, &["2 of 2 machines"]);
            assert_eq!(statuses(client)?, [401; 2]);
            assert_eq!(client.status(second, "10250/pods")?, 401);
        }
        second.terminate()?;
        second.resume()?;
        for (old, new) in revoked.iter().zip(&issue()?) {
            assert_eq!([statuses(old)?, statuses(new)?], [[401; 2], [200; 2]]);
        }
        Ok(())
    });
}
