//! Backups from before and after a rotation of the CA.

use super::*;
use crate::ca_rotation::{rotate, trusted_cas};

#[test]
fn backups_are_taken_and_restored_across_a_rotation() {
    check(3, 2, |lan, repository| {
        let [server, _, new] = &lan.hosts[..] else { unreachable!() };
        start_counter(server, "node-2", &json!({}), &json!({}))?;
        let back_up = || {
            let start = count(server)?;
            repository.backup(server, "create").run()?;
            let id = repository.list(server)?.pop().context("no backup")?["id"].as_str().context("no ID")?.to_owned();
            anyhow::Ok((id, start..=count(server)?, trusted_cas(server)?))
        };
        let has_ca = |host: &Sandbox, ca: &str| {
            let mounted = sh(host, NAMESPACE, "cat /var/run/secrets/kubernetes.io/serviceaccount/ca.crt")?;
            ensure!(trusted_cas(host)? == ca && mounted == ca.trim(), "the server or its pod trusts another CA");
            Ok(())
        };
        let before = back_up()?;
        rotate(server, "--yes --observe 0s").run()?;
        let after = back_up()?;
        assert_ne!(before.2, after.2);
        let backups = repository.list(server)?;
        ensure!(backups.len() == 2 && backups[0]["cluster"] == backups[1]["cluster"], "{backups:?}");
        repository.backup(server, "verify").run()?;

        repository.backup(server, &format!("restore {} --namespace demo --yes", before.0)).run()?;
        starts_between(server, NAMESPACE, before.1.clone())?;
        has_ca(server, &after.2)?;

        destroy(&lan.hosts[..2])?;
        for (id, counts, ca) in [before, after] {
            repository.backup(new, &format!("restore {id} --node-name node-3 --yes")).run()?;
            new.start()?;
            starts_between(new, NAMESPACE, counts)?;
            has_ca(new, &ca)?;
            repository.backup(new, "create").run()?;
            corten(new, "down").run()?;
        }
        Ok(())
    });
}
