//! PostgreSQL under load, judged by its own checks.

use super::*;

const SETTINGS: &str = "export PATH=/usr/lib/postgresql/15/bin:$PATH PGHOST=127.0.0.1 PGUSER=postgres PGPASSWORD=test;";
/// The number of transactions, and whether each of them is in all tables.
const TOTALS: &str = "psql -Atc 'SELECT count(*), sum(delta) = (SELECT sum(abalance) FROM pgbench_accounts)
    AND sum(delta) = (SELECT sum(bbalance) FROM pgbench_branches) FROM pgbench_history'";

#[test]
fn a_snapshot_and_a_backup_of_a_busy_database_have_all_earlier_commits() {
    let Some(image) = Sandbox::tool("CORTEN_POSTGRES_IMAGE") else { return };
    check(1, 1, |lan, repository| {
        let server = lan.server();
        server.corten_image([Path::new("import"), &image, Path::new("--data-dir"), &server.data_dir()]).run()?;
        let sql = |namespace: &str, pod: &str, script: &str| {
            exec_in(server, namespace, pod, &["sh", "-ec", &format!("{SETTINGS} {script}")]).timeout(4 * TIMEOUT).run()
        };
        let commits = |namespace: &str, pod: &str| {
            let totals = eventually("PostgreSQL responds", 3 * TIMEOUT, || sql(namespace, pod, TOTALS))?;
            Ok::<u64, anyhow::Error>(totals.trim().strip_suffix("|t").with_context(|| totals.clone())?.parse()?)
        };
        create(server, &claim("db", CLASS, "200Mi"))?;
        create_database(server, "db")?;
        eventually("PostgreSQL starts", 3 * TIMEOUT, || sql(NAMESPACE, "db", "pgbench -i -q -s 2 && pgbench -t 1"))?;
        sql(NAMESPACE, "db", "pgbench -n -c 2 -R 200 -T 120 >/dev/null 2>&1 &")?;
        let before_snapshot = commits(NAMESPACE, "db")?;
        take_snapshot(server, "busy", "db")?;
        let before_backup = commits(NAMESPACE, "db")?;
        let output = repository.backup(server, "create").run()?;
        ensure!(!output.contains("paused") && commits(NAMESPACE, "db")? > before_backup, "{output}");
        sql(
            NAMESPACE,
            "db",
            "psql -c \"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'pgbench'\"",
        )?;

        create(server, &copy_of("restored", "VolumeSnapshot", "busy", "200Mi"))?;
        create_database(server, "restored")?;
        let output = repository.backup(server, "restore latest --namespace demo --into copy").run()?;
        ensure!(output.contains("Left out: VolumeSnapshot busy"), "{output}");
        for (namespace, pod, acknowledged) in [(NAMESPACE, "restored", before_snapshot), ("copy", "db", before_backup)]
        {
            ensure!(commits(namespace, pod)? >= acknowledged);
            sql(namespace, pod, "pg_amcheck --install-missing --heapallindexed")?;
        }
        Ok(())
    });
}

fn create_database(server: &Sandbox, name: &str) -> Result<()> {
    let env = json!([{"name": "PGDATA", "value": "/data/postgres"}, {"name": "POSTGRES_PASSWORD", "value": "test"}]);
    let container = json!({"name": "main", "image": "localhost/postgres:15", "env": env,
        "securityContext": {"runAsUser": 999, "runAsGroup": 999}, "volumeMounts": [{"name": "v", "mountPath": "/data"}]});
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": name}}]);
    create_pod(
        server,
        name,
        &json!({"containers": [container], "volumes": volumes, "terminationGracePeriodSeconds": 1}),
    )
}
