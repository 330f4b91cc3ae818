//! Parses and writes resolv.conf(5).

/// A resolver configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolvConf {
    /// Addresses as written. They may be invalid, or have a zone, as in `fe80::1%eth0`.
    pub nameservers: Vec<String>,
    /// The search list.
    pub searches: Vec<String>,
    /// Options such as `ndots:5`.
    pub options: Vec<String>,
}

impl ResolvConf {
    /// Parses a file's content. Unknown lines are ignored, and the last `search` or `domain` line wins.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut config = Self::default();
        for line in text.lines() {
            let mut words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace().map(str::to_owned);
            match words.next().as_deref() {
                Some("nameserver") => config.nameservers.extend(words.next()),
                Some("domain") => config.searches = words.take(1).collect(),
                Some("search") => config.searches = words.collect(),
                Some("options") => config.options.extend(words),
                _ => {}
            }
        }
        // The root domain makes lookups fail with musl.
        config.searches.retain(|domain| !domain.trim_end_matches('.').is_empty());
        config
    }

    /// Writes the file as Kubernetes does, with the search list first.
    #[must_use]
    pub fn to_pod_file(&self) -> String {
        line("search", &self.searches) + &self.nameserver_lines() + &line("options", &self.options)
    }

    /// Writes the file as Docker does, with the name servers first.
    #[must_use]
    pub fn to_docker_file(&self) -> String {
        self.nameserver_lines() + &line("search", &self.searches) + &line("options", &self.options)
    }

    fn nameserver_lines(&self) -> String {
        self.nameservers.iter().map(|server| format!("nameserver {server}\n")).collect()
    }
}

fn line(keyword: &str, values: &[String]) -> String {
    if values.is_empty() { String::new() } else { format!("{keyword} {}\n", values.join(" ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_parsed() {
        for (text, expected) in [
            ("", ""),
            ("# nameserver 192.0.2.1\n; search a\nnameserver\nsortlist 192.0.2.0", ""),
            (" nameserver\t192.0.2.1 # office\r\nnameserver ::1;x", "nameserver 192.0.2.1\nnameserver ::1\n"),
            ("nameserver fe80::1%eth0 192.0.2.1", "nameserver fe80::1%eth0\n"),
            ("search a b\ndomain lan. x", "search lan.\n"),
            ("domain lan\nsearch a . b", "search a b\n"),
            ("search a\nsearch .", ""),
            ("options edns0\noptions ndots:2 use-vc", "options edns0 ndots:2 use-vc\n"),
        ] {
            assert_eq!(ResolvConf::parse(text).to_pod_file(), expected, "{text:?}");
        }
    }

    #[test]
    fn pods_and_docker_containers_differ_in_order() {
        let config = ResolvConf::parse("options rotate\nnameserver ::1\nsearch a");
        assert_eq!(config.to_pod_file(), "search a\nnameserver ::1\noptions rotate\n");
        assert_eq!(config.to_docker_file(), "nameserver ::1\nsearch a\noptions rotate\n");
    }
}
