//! Recognizes a failed connection or name lookup in a line of a log, or the server in a wait loop or a variable.

use crate::log::has_any;

const LOOKUP_FAILURES: [&str; 18] = [
    "could not be resolved",
    "enotfound",
    "eai_again",
    "no such host",
    "dial tcp: lookup",
    "host not found",
    "unknownhost",
    "server host",
    "translate host name",
    "not resolve",
    "can't resolve",
    "to resolve",
    "nxdomain",
    "bad address",
    "name or service not known",
    "name resolution",
    "getaddrinfo",
    "unknown host",
];
const CONNECTION_FAILURES: [&str; 11] = [
    "refused",
    "timed out",
    "timedout",
    "timeout",
    "unreach",
    "no route to host",
    "can't connect",
    "not connect",
    "to connect",
    "no response",
    "waiting for",
];
/// The text before the host in the messages of common runtimes and clients.
const BEFORE_HOST: [&str; 18] = [
    "enotfound ",
    "eai_again ",
    "getaddrinfo for ",
    " lookup ",
    "in upstream ",
    "unknownhostexception: ",
    "host name ",
    "resolve host: ",
    "host address ",
    "server host ",
    "bad address ",
    "host=",
    "resolve ",
    "can't find ",
    "server at ",
    "server on ",
    "remote host ",
    "waiting for ",
];

pub(crate) struct FailedConnection {
    pub(crate) host: String,
    pub(crate) port: Option<i32>,
    /// Whether the name did not resolve.
    pub(crate) is_lookup: bool,
}

impl FailedConnection {
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let line = line.to_ascii_lowercase().replace("[::1]:", "localhost:").replace(" ::1:", " localhost:");
        let is_lookup = has_any(&line, &LOOKUP_FAILURES);
        if !is_lookup && !has_any(&line, &CONNECTION_FAILURES) {
            return None;
        }
        let after = |mark: &str| words(line.split_once(mark)?.1).next();
        let with_port = || words(&line).filter(|word| split_address(word).is_some()).last();
        let of_nginx = || {
            let unresolved = line.split_once(" could not be resolved").and_then(|(start, _)| words(start).last());
            unresolved.or_else(|| words(line.split_once("upstream: \"")?.1).nth(1))
        };
        let marked = of_nginx().or_else(|| BEFORE_HOST.iter().find_map(|mark| after(mark)));
        let word = marked.or_else(with_port).or_else(|| after("connect to "))?;
        let (host, port) = match split_address(word) {
            Some((host, port)) => (host, Some(port)),
            None => (word, [" port ", "port="].iter().find_map(|mark| after(mark)?.parse().ok())),
        };
        (host.len() <= 253).then(|| Self { host: host.to_owned(), port: port.map(i32::from), is_lookup })
    }

    /// Parses a variable that names another pod's server, as a URL or as a host.
    pub(crate) fn configured(name: &str, value: &str) -> Option<Self> {
        let is_host = ["_HOST", "PGHOST", "_ADDR"].iter().any(|ending| name.ends_with(ending));
        let (scheme, rest) = value.split_once("://").or(is_host.then_some(("", value)))?;
        // A password must not be taken for the host, which is looked up.
        let address = rest.rsplit('@').next()?.split(['/', '?', ',']).next()?;
        let default = [("http", 80), ("https", 443)].into_iter().find(|(known, _)| *known == scheme);
        let (host, port) = split_address(address).map_or((address, default.map(|it| it.1)), |it| (it.0, Some(it.1)));
        (words(host).eq([host])
            && host.starts_with(|c: char| c.is_ascii_lowercase())
            && host != "localhost"
            && host.len() <= 253)
            .then(|| Self { host: host.to_owned(), port: port.map(i32::from), is_lookup: false })
    }

    /// Parses the condition of a loop such as `until nc -z db 5432; do sleep 1; done`.
    pub(crate) fn awaited(script: &str) -> Option<Self> {
        let (_, rest) = script.split_once("until ").or_else(|| script.split_once("while ! "))?;
        let condition = rest.split([';', '\n', '|']).next()?;
        let marks = ["http://", "https://", " -h ", "--host=", "nslookup ", "getent hosts ", "nc -"];
        let (mark, arguments) = marks.iter().find_map(|mark| Some((*mark, condition.split_once(mark)?.1)))?;
        let arguments = arguments.split_whitespace().skip(usize::from(mark == "nc -"));
        let mut arguments = arguments.skip_while(|word| word.starts_with('-') || word.parse::<u32>().is_ok());
        let address = words(arguments.next().filter(|word| !word.contains(['$', '@', '`']))?).next()?;
        let (host, port) = match split_address(address) {
            Some((host, port)) => (host, Some(port)),
            None => (address, arguments.find(|word| *word != "-p").and_then(|word| word.parse().ok())),
        };
        let is_lookup = has_any(mark, &["nslookup", "getent"]);
        Some(Self { host: host.to_ascii_lowercase(), port: port.map(i32::from), is_lookup })
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !".-_:".contains(c));
    words.map(|word| word.trim_matches([':', '.', '-'])).filter(|word| !word.is_empty())
}

/// Splits `HOST:PORT`, but not a time or a position in a source file.
fn split_address(word: &str) -> Option<(&str, u16)> {
    let (host, port) = word.split_once(':')?;
    let is_file =
        host.rsplit_once('.').is_some_and(|(_, end)| ["go", "js", "py", "java", "rs", "rb", "php"].contains(&end));
    let is_host = host.starts_with(|c: char| c.is_ascii_alphabetic()) || host.parse::<std::net::Ipv4Addr>().is_ok();
    (is_host && !is_file).then_some((host, port.parse().ok()?))
}
