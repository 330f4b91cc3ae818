//! Refuses an option that a server of an older release would ignore. Pure.

use anyhow::ensure;
use corten_config::cluster::{Document, Source};
use corten_config::options;

pub(crate) fn check_change(old: &Document, new: &Document, cluster_version: u32) -> anyhow::Result<()> {
    for (name, entry) in new.entries.iter().filter(|(name, entry)| old.entries.get(*name) != Some(entry)) {
        // A server's own value is adopted only if all servers have it, so all of them know the option.
        let is_set = entry.value.is_some() && !matches!(entry.source, Source::Server(_));
        ensure!(
            !is_set || options::find(name).is_none_or(|option| cluster_version >= option.policy.cluster_version),
            "a server of an older release would ignore {name}: upgrade all servers, and finalize the upgrade first"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use corten_admin_api::config::Value;
    use corten_config::cluster::Entry;
    use corten_store::cluster_version::DNS_RULES;

    use super::*;

    #[test]
    fn a_new_option_waits_for_the_upgrade_of_every_server() {
        let with = |name: &str, value: Option<&str>| {
            let value = value.map(|text| Value::Text(text.to_owned()));
            let entry = Entry { value, secret: None, source: Source::Edit };
            Document { entries: [(name.to_owned(), entry)].into(), ..Document::default() }
        };
        let (empty, set) = (Document::default(), with("dns-host", Some("a.test=192.0.2.1")));
        assert!(check_change(&empty, &set, DNS_RULES - 1).is_err());
        assert!(check_change(&empty, &set, DNS_RULES).is_ok());
        assert!(check_change(&set, &set, DNS_RULES - 1).is_ok());
        assert!(check_change(&set, &with("dns-host", None), DNS_RULES - 1).is_ok());
        assert!(check_change(&empty, &with("acme-email", Some("a@example.com")), DNS_RULES - 1).is_ok());
    }
}
