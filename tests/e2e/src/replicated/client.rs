//! Clients outside the cluster. Each commits to PostgreSQL on one machine for as long as that responds, whatever the
//! cluster thinks of it.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use corten_testkit::{Background, Program, Sandbox};

/// Two servers that both wrote would give one number to different tokens.
const COMMIT: &str = "INSERT INTO commits SELECT coalesce(max(n), 0) + 1, gen_random_uuid(), repeat('x', 1000) FROM commits \
    RETURNING n, token \\watch 0.1";
const CREATE: &str = "CREATE TABLE IF NOT EXISTS commits (n int PRIMARY KEY, token uuid, padding text);";
/// Bounds the load to three hours.
const LOOP: &str =
    r#"for _ in $(seq 10800); do kill -0 $PPID || exit; setpriv --pdeathsig KILL psql "$@" 2>/dev/null; sleep 1; done"#;

/// One client for each guest.
pub struct Clients<'a> {
    outside: &'a Sandbox,
    /// By address: the acknowledged commits.
    logs: BTreeMap<&'static str, (PathBuf, Option<Background>)>,
}

impl<'a> Clients<'a> {
    pub(super) fn start(outside: &'a Sandbox, addresses: impl Iterator<Item = &'static str>) -> Result<Self> {
        let script = outside.dir().join("commit.sql");
        fs::write(&script, format!("{CREATE}\n{COMMIT}\n"))?;
        let start = |address| {
            let log = outside.dir().join(format!("{address}.log"));
            let client =
                psql(outside, &["sh", "-c", LOOP, "psql"], address).args([PathBuf::from("-f"), script.clone()]);
            Ok((address, (log.clone(), Some(outside.in_background(&client, &log)?))))
        };
        Ok(Self { outside, logs: addresses.map(start).collect::<Result<_>>()? })
    }

    /// Returns the number of commits that the server at an address has acknowledged.
    pub(super) fn count(&self, address: &str) -> usize {
        self.acknowledged(address).len()
    }

    /// Checks that the server at an address has every commit that any has acknowledged. Returns their number.
    pub fn check(&self, address: &str) -> Result<usize> {
        let acknowledged = Vec::from_iter(self.logs.keys().flat_map(|address| self.acknowledged(address)));
        let stored = self.query(address, "SELECT n, token FROM commits")?;
        let stored = BTreeMap::from_iter(stored.lines().filter_map(|line| line.split_once('|')));
        for (number, token) in &acknowledged {
            let found = stored.get(&**number).with_context(|| format!("the acknowledged commit {number} is lost"))?;
            ensure!(found == token, "two servers have written the commit {number}");
        }
        Ok(acknowledged.len())
    }

    /// Returns the rows of a query, without a header.
    pub fn query(&self, address: &str, query: &str) -> Result<String> {
        psql(self.outside, &["psql"], address).args(["-c", query]).timeout(super::TIMEOUT).run()
    }

    /// Stops them until [`Self::restart`].
    pub fn stop(&mut self) {
        self.logs.values_mut().for_each(|(_, client)| *client = None);
    }

    /// Forgets the commits so far, for when an operator has chosen to lose some.
    pub fn restart(&mut self) -> Result<()> {
        let addresses = Vec::from_iter(std::mem::take(&mut self.logs).into_keys());
        *self = Self::start(self.outside, addresses.into_iter())?;
        Ok(())
    }

    fn acknowledged(&self, address: &str) -> Vec<(String, String)> {
        let text = self.logs.get(address).and_then(|(log, _)| fs::read_to_string(log).ok()).unwrap_or_default();
        let commits = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')?.split_once('|'));
        commits.map(|(number, token)| (number.to_owned(), token.to_owned())).collect()
    }
}

fn psql(outside: &Sandbox, program: &[&str], address: &str) -> Program {
    // The keepalives end a session with a machine that is off, and not one with a server whose writes are held back.
    let connection = format!(
        "host={address} user=postgres password=test sslmode=disable connect_timeout=10 keepalives_idle=2 keepalives_interval=2 \
         keepalives_count=4 tcp_user_timeout=10000"
    );
    outside.inside(program).args(["-XAtq", "-vON_ERROR_STOP=1", &connection])
}
