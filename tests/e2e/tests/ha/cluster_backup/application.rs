//! The three servers of the application are lost, under a load on PostgreSQL and SQLite.

use corten_e2e::application::{Application, BUILDER};

use super::*;

const POSTGRES: &str = "export PATH=/usr/lib/postgresql/15/bin:$PATH PGHOST=127.0.0.1 PGUSER=postgres PGPASSWORD=test;";
/// Each transaction of pgbench adds the same amount to all four.
const SUMS: &str = "SELECT count(DISTINCT sum) FROM (SELECT sum(abalance) FROM pgbench_accounts UNION ALL SELECT sum(bbalance)
    FROM pgbench_branches UNION ALL SELECT sum(tbalance) FROM pgbench_tellers UNION ALL SELECT sum(delta) FROM pgbench_history) sums";
const TRANSACTIONS: &str = "psql -At -c 'SELECT count(*) FROM pgbench_history'";
const TRANSFERS: &str = r#"cd /data; sqlite3 bank.db 'PRAGMA journal_mode = WAL; CREATE TABLE log (id INTEGER PRIMARY KEY, note);
    CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance, note);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 20000) INSERT INTO accounts SELECT i, 0, randomblob(500) FROM n'
    for i in $(seq 20000); do sleep 0.01; echo "BEGIN; UPDATE accounts SET balance = balance - $i WHERE id = $i;
        UPDATE accounts SET balance = balance + $i WHERE id = $((i * 7919 % 20000 + 1)); INSERT INTO log VALUES ($i, 0); COMMIT;"
    done | sqlite3 -cmd 'PRAGMA wal_autocheckpoint = 20' bank.db"#;
const LOGGED: &str = "sqlite3 /data/bank.db 'SELECT max(id) FROM log'";

fn exec(server: &Sandbox, pod: &str, script: &str) -> Program {
    exec_in(server, NAMESPACE, pod, &["sh", "-ec", &format!("{POSTGRES} {script}")]).timeout(4 * TIMEOUT)
}

fn number(server: &Sandbox, pod: &str, script: &str) -> Result<u64> {
    Ok(exec(server, pod, script).run()?.trim().parse()?)
}

/// Returns the transactions that were acknowledged before the backup.
fn back_up_under_load(server: &Sandbox, repository: &Repository) -> Result<(u64, u64)> {
    exec(server, "db-0", "pgbench --initialize --quiet --scale=3").run()?;
    let pgbench = exec(server, "db-0", "pgbench --client=2 --rate=100 --time=200");
    let loads = [("pgbench", pgbench), ("sqlite", exec(server, "db-1", TRANSFERS))];
    let loads = loads.map(|(name, load)| server.in_background(&load, &server.dir().join(name)));
    let acknowledged = eventually("both loads run", 2 * TIMEOUT, || {
        let counts = (number(server, "db-0", TRANSACTIONS)?, number(server, "db-1", LOGGED)?);
        ensure!(counts.0.min(counts.1) > 100, "{counts:?}");
        Ok(counts)
    })?;
    // The second one relies on the first one for the files whose timestamps have not changed.
    for _ in 0..2 {
        eprintln!("{}", repository.backup(server, "create").run()?);
    }
    for load in loads {
        ensure!(load?.is_running()?, "a load has failed");
    }
    Ok(acknowledged)
}

#[test]
fn one_new_machine_brings_the_application_back() {
    restore_on_one_machine(None);
}

/// The servers that make the backup run `program`, and the new machine runs the program under test.
pub(super) fn restore_on_one_machine(program: Option<&Path>) {
    let Some(restic) = Sandbox::tool("CORTEN_RESTIC") else { return };
    Application::check_with(program, 1, |application| {
        application.lan.hosts[3].set_program(application.lan.outside.program());
        let repository = Repository::new(&application.lan.outside, restic)?;
        let builder = &application.lan.hosts[BUILDER];
        builder
            .corten("run", ["--rm", "-v", "plain:/data", "busybox:latest", "sh", "-c", "echo kept > /data/file"])
            .run()?;
        let bind = builder.dir().join("application/notes/bind");
        let notes = describe(&bind)?;
        let (transactions, transfers) = back_up_under_load(application.lan.server(), &repository)?;
        destroy(&application.lan.hosts[..3])?;
        fs::remove_dir_all(&bind)?;

        repository.restic("check --read-data").run()?;
        let target = application.lan.outside.dir().join("restic");
        repository.restic("restore latest --target").args([&target]).run()?;
        let new = &application.lan.hosts[3];
        let output = repository.backup(new, "restore latest --node-name node-4").run()?;
        ensure!(output.contains("anti-affinity of demo/db") && describe(&bind)? == notes, "{output}");
        let backup: Value = serde_json::from_str(&repository.backup(new, "list latest -o json").run()?)?;
        let mut compared = 0;
        for part in backup["parts"].as_array().context("no parts")? {
            let Some(volume) = part["place"]["volume"].as_str() else { continue };
            let by_restic = describe(&target.join(part["path"].as_str().unwrap().trim_start_matches('/')))?;
            ensure!(describe(&new.data_dir().join("agent/volumes").join(volume))? == by_restic, "{part}");
            compared += 1;
        }
        assert_eq!(compared, 4);

        new.start()?;
        kubectl(new, &["patch", "statefulset", "db", "-p", r#"{"spec": {"template": {"spec": {"affinity": null}}}}"#])?;
        kubectl(new, &["delete", "pods", "-l", "app=db", "--wait=false"])?;
        application.wait_for_pods()?;
        fs::write(bind.join("later"), "")?;
        repository.backup(new, "restore latest --namespace notes --to node-4 --yes").run()?;
        assert_eq!(describe(&bind)?, notes);
        application.verify("a restore of everything on one machine")?;
        let new = &application.lan.hosts[3];
        exec(new, "db-0", "pg_amcheck --install-missing --all --heapallindexed --parent-check").run()?;
        assert_eq!(number(new, "db-0", &format!("psql -At -c '{SUMS}'"))?, 1);
        assert!(number(new, "db-0", TRANSACTIONS)? >= transactions && number(new, "db-1", LOGGED)? >= transfers);
        let sqlite = "sqlite3 /data/bank.db 'PRAGMA integrity_check; SELECT sum(balance) FROM accounts'";
        assert_eq!(exec(new, "db-1", sqlite).run()?, "ok\n0\n");
        assert_eq!(
            new.corten("run", ["--rm", "-v", "plain:/data", "busybox:latest", "cat", "/data/file"]).run()?,
            "kept\n"
        );
        Ok(())
    });
}
