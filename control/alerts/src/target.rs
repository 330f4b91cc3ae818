//! Parses the URLs of targets.

use lettre::Address;
use percent_encoding::percent_decode_str;
use url::Url;

const MAX_TARGETS: usize = 10;
const MAX_URL_BYTES: usize = 4096;
const ALERTMANAGER_PATH: &str = "/api/v2/alerts";
const SCHEMES: &str = "it must start with https://, http://, smtp:// or smtps://; before http, one of alertmanager+, \
    dingtalk+, ntfy+, slack+ and webhook+ selects a format";
const ESCAPE: &str = "it is not a valid URL; in a password, write # / ? % as %23 %2F %3F %25";

/// A destination of messages. It is not `Debug`, because it has credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct Target {
    /// Identifies the URL.
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) kind: Kind,
    /// Without the user and the password.
    pub(crate) url: Url,
    pub(crate) login: Option<(String, String)>,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    Webhook,
    Alertmanager,
    Slack,
    Ntfy { topic: String },
    DingTalk { secret: Option<String> },
    Mail(Mail),
    Heartbeat,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Mail {
    pub(crate) from: Address,
    pub(crate) to: Vec<Address>,
    pub(crate) encryption: Encryption,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encryption {
    Implicit,
    Required,
    IfOffered,
    None,
}

impl Encryption {
    pub(crate) fn default_port(self) -> u16 {
        match self {
            Self::Implicit => 465,
            Self::Required => 587,
            Self::IfOffered | Self::None => 25,
        }
    }
}

/// A URL that cannot be used. It is named by its position.
#[derive(Debug, thiserror::Error)]
#[error("URL {position}: {reason}")]
pub struct InvalidTarget {
    position: usize,
    reason: &'static str,
}

impl Target {
    /// Parses URLs. Within one value, spaces or commas separate them.
    pub fn parse_all(values: &[String]) -> Result<Vec<Self>, InvalidTarget> {
        let mut targets: Vec<Self> = Vec::new();
        for (text, position) in values.iter().flat_map(|value| value.split_whitespace()).flat_map(split).zip(1..) {
            let target = if position > MAX_TARGETS { Err("there may be at most 10") } else { Self::parse(text) };
            let mut target = target.map_err(|reason| InvalidTarget { position, reason })?;
            if targets.iter().any(|other| other.name == target.name) {
                target.name += &format!(" (URL {position})");
            }
            if targets.iter().all(|other| other.id != target.id) {
                targets.push(target);
            }
        }
        Ok(targets)
    }

    /// Parses the URL of the heartbeat.
    pub fn heartbeat(text: &str) -> Result<Self, InvalidTarget> {
        let url = parse_url(text).and_then(|url| match url.scheme() {
            "http" | "https" => Ok(url),
            _ => Err("it must start with https:// or http://"),
        });
        let url = url.map_err(|reason| InvalidTarget { position: 1, reason })?;
        Ok(Self::new("heartbeat", Kind::Heartbeat, text, url))
    }

    fn parse(text: &str) -> Result<Self, &'static str> {
        let (scheme, _) = text.split_once("://").ok_or(SCHEMES)?;
        let given = scheme.split_once('+').map(|(format, _)| format);
        let mut url = parse_url(&text[given.map_or(0, |format| format.len() + 1)..])?;
        let format = match url.scheme() {
            "http" | "https" => given.unwrap_or_else(|| detect(&url)),
            "smtp" | "smtps" if given.is_none() => return Ok(Self::new("mail", Kind::Mail(mail(&url)?), text, url)),
            _ => return Err(SCHEMES),
        };
        let path = url.path().trim_end_matches('/').to_owned();
        let kind = match format {
            "webhook" => Kind::Webhook,
            "slack" => Kind::Slack,
            "alertmanager" => {
                url.set_path(&format!("{}{ALERTMANAGER_PATH}", path.trim_end_matches(ALERTMANAGER_PATH)));
                Kind::Alertmanager
            }
            "ntfy" => {
                let (root, topic) = path.rsplit_once('/').ok_or("it must end with a topic")?;
                url.set_path(&format!("{root}/"));
                Kind::Ntfy { topic: topic.to_owned() }
            }
            "dingtalk" => {
                let (mut secrets, others): (Vec<_>, Vec<_>) =
                    url.query_pairs().into_owned().partition(|(name, _)| name == "secret");
                if others.iter().any(|(name, _)| name == "sign") {
                    return Err("a signature expires: replace sign and timestamp with secret=SECRET");
                }
                url.query_pairs_mut().clear().extend_pairs(others);
                Kind::DingTalk { secret: secrets.pop().map(|(_, secret)| secret) }
            }
            _ => return Err(SCHEMES),
        };
        Ok(Self::new(format, kind, text, url))
    }

    fn new(format: &str, kind: Kind, text: &str, mut url: Url) -> Self {
        let login = has_login(&url).then(|| (decode(url.username()), decode(url.password().unwrap_or_default())));
        // These fail only without a host.
        let _ = url.set_username("");
        let _ = url.set_password(None);
        let name = format!("{format} at {}", url.authority());
        Self { id: crate::id::short_hash(&format!("{format} {text}")), name, kind, url, login }
    }

    /// Removes the parts of the URL that a server may have repeated in an error.
    pub(crate) fn redact(&self, text: &str) -> String {
        let mut secrets: Vec<String> = self.url.query_pairs().map(|(_, value)| value.into_owned()).collect();
        secrets.extend(self.url.path().split('/').map(str::to_owned));
        secrets.retain(|secret| secret.len() >= 8);
        secrets.extend(self.login.iter().map(|(_, password)| password.clone()).filter(|secret| !secret.is_empty()));
        secrets.iter().fold(text.to_owned(), |text, secret| text.replace(secret, "***"))
    }
}

/// Splits at the commas that precede a scheme. Others may separate recipients.
fn split(mut text: &str) -> Vec<&str> {
    let is_url = |rest: &str| rest.trim_start_matches(|c: char| c.is_ascii_alphabetic() || c == '+').starts_with("://");
    let mut urls = Vec::new();
    while let Some((at, _)) = text.match_indices(',').find(|(at, _)| is_url(&text[at + 1..])) {
        urls.push(&text[..at]);
        text = &text[at + 1..];
    }
    urls.push(text.trim_end_matches(','));
    urls.retain(|url| !url.is_empty());
    urls
}

fn parse_url(text: &str) -> Result<Url, &'static str> {
    if text.len() > MAX_URL_BYTES {
        return Err("it is longer than 4096 bytes");
    }
    let is_valid = |url: &Url| url.has_host() && url.fragment().is_none() && !text.contains(char::is_whitespace);
    Url::parse(text).ok().filter(is_valid).ok_or(ESCAPE)
}

fn detect(url: &Url) -> &'static str {
    let path = url.path().trim_end_matches('/');
    match url.host_str() {
        Some("hooks.slack.com") => "slack",
        Some("oapi.dingtalk.com") => "dingtalk",
        Some("ntfy.sh") => "ntfy",
        _ if path.ends_with("/slack") => "slack",
        _ if path.ends_with(ALERTMANAGER_PATH) => "alertmanager",
        _ => "webhook",
    }
}

fn mail(url: &Url) -> Result<Mail, &'static str> {
    if url.path().len() > 1 {
        return Err(ESCAPE);
    }
    let address =
        |text: &str| text.trim().parse::<Address>().map_err(|_| "to and from take addresses such as ops@example.com");
    let mut from = address(&decode(url.username())).ok();
    let mut to = Vec::new();
    let mut encryption = match url.scheme() {
        "smtps" => Encryption::Implicit,
        _ if url.port() == Some(465) => return Err("port 465 needs smtps://"),
        _ if has_login(url) => Encryption::Required,
        _ => Encryption::IfOffered,
    };
    // A plus sign is part of an address, and no space.
    for pair in url.query().unwrap_or_default().split_terminator('&') {
        match decode(pair).split_once('=') {
            Some(("to", list)) => to.extend(list.split(',').map(address).collect::<Result<Vec<_>, _>>()?),
            Some(("from", sender)) => from = Some(address(sender)?),
            Some(("tls", "none")) if url.scheme() == "smtp" => encryption = Encryption::None,
            _ => return Err("its parameters must be to, from and, with smtp://, tls=none"),
        }
    }
    let first = to.first().ok_or("it has no recipient: add ?to=ADDRESS")?;
    Ok(Mail { from: from.unwrap_or_else(|| first.clone()), to, encryption })
}

fn has_login(url: &Url) -> bool {
    !url.username().is_empty() || url.password().is_some()
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(text: &str) -> String {
        match Target::parse_all(&[text.to_owned()]) {
            Ok(targets) => {
                targets.iter().map(|it| format!("{} {}", it.name, it.url.path())).collect::<Vec<_>>().join("; ")
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn the_url_selects_the_format() {
        for (text, expected) in [
            ("https://u:p@a.test/x", "webhook at a.test /x"),
            ("https://hooks.slack.com/services/x", "slack at hooks.slack.com /services/x"),
            ("webhook+https://a.test/slack", "webhook at a.test /slack"),
            ("https://ntfy.sh/topic", "ntfy at ntfy.sh /"),
            ("alertmanager+http://a.test:9093/am/", "alertmanager at a.test:9093 /am/api/v2/alerts"),
            ("http://[::1]:9093/api/v2/alerts", "alertmanager at [::1]:9093 /api/v2/alerts"),
            ("smtp://a.test/?to=a@b.test,c@b.test,http://b.test", "mail at a.test /; webhook at b.test /"),
            (
                "http://a.test/1, http://a.test/2\r\nhttp://a.test/1",
                "webhook at a.test /1; webhook at a.test (URL 2) /2",
            ),
        ] {
            assert_eq!(describe(text), expected);
        }
    }

    #[test]
    fn errors_do_not_repeat_the_url() {
        for (text, expected) in [
            ("a.test/s3cret", "must start with"),
            ("teams+https://a.test/s3cret", "must start with"),
            ("smtp://u:s3cret#@a.test?to=a@b.test", "%23"),
            ("smtp://u:12/s3cret@a.test?to=a@b.test", "%2F"),
            ("smtp://u:s3cret@a.test", "no recipient"),
            ("smtp://u:s3cret@a.test:465?to=a@b.test", "smtps://"),
            ("smtp://a.test?to=a@b.test%0D%0ABcc:s3cret@b.test", "take addresses"),
            ("smtp://a.test?to=a@b.test&pass=s3cret", "parameters"),
            ("ntfy+https://:s3cret@a.test", "topic"),
            ("https://oapi.dingtalk.com/robot/send?sign=s3cret", "secret="),
        ] {
            let error = describe(text);
            assert!(error.starts_with("URL 1: ") && error.contains(expected) && !error.contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn a_password_requires_encryption() {
        let target = Target::parse("smtp://ops@b.test:a+%23$@a.test?to=ops+k8s@b.test").unwrap();
        let Kind::Mail(mail) = &target.kind else { panic!() };
        assert_eq!(target.login, Some(("ops@b.test".into(), "a+#$".into())));
        assert_eq!([mail.from.to_string(), mail.to[0].to_string()], ["ops@b.test", "ops+k8s@b.test"]);
        assert_eq!(mail.encryption, Encryption::Required);
        assert_eq!(target.redact("535 a+#$ is wrong"), "535 *** is wrong");
    }
}
