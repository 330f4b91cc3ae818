//! S3 credentials, from a file or the environment.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, ensure};
use object_store::aws::AwsCredential;

const MAX_FILE_BYTES: u64 = 64 << 10;

/// Reads the credentials file, or without one the `AWS_*` variables.
pub(crate) fn load(file: Option<&Path>) -> anyhow::Result<AwsCredential> {
    let Some(file) = file else {
        return collect(variable).context(
            "there are no S3 credentials: pass --snapshot-s3-credentials-file, or set AWS_ACCESS_KEY_ID and \
             AWS_SECRET_ACCESS_KEY",
        );
    };
    let read = || {
        let mut text = String::new();
        File::open(file)?.take(MAX_FILE_BYTES + 1).read_to_string(&mut text)?;
        ensure!(text.len() as u64 <= MAX_FILE_BYTES, "it is larger than {} KiB", MAX_FILE_BYTES >> 10);
        parse(&text).context("it needs the lines `aws_access_key_id = ID` and `aws_secret_access_key = KEY`")
    };
    read().with_context(|| format!("cannot use --snapshot-s3-credentials-file {}", file.display()))
}

/// Returns an environment variable that is set and not empty.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var_os(name)?.into_string().ok().filter(|value| !value.is_empty())
}

/// Parses `name = value` lines, outside any section or in `[default]`. A comment may follow after a space.
fn parse(text: &str) -> Option<AwsCredential> {
    let (mut is_default, mut values) = (true, Vec::new());
    for line in text.trim_start_matches('\u{feff}').split(['\n', '\r']) {
        let is_comment = |(at, _): &(usize, &str)| line[..*at].ends_with(char::is_whitespace);
        let line = line.match_indices(['#', ';']).find(is_comment).map_or(line, |(at, _)| &line[..at]).trim();
        if line.starts_with('[') {
            is_default = line == "[default]";
        } else if is_default {
            values.extend(line.split_once('=').map(|(name, value)| (name.trim(), value.trim().trim_matches('"'))));
        }
    }
    collect(|wanted| {
        let (_, value) = values.iter().find(|(name, value)| name.eq_ignore_ascii_case(wanted) && !value.is_empty())?;
        Some((*value).to_owned())
    })
}

fn collect(value: impl Fn(&str) -> Option<String>) -> Option<AwsCredential> {
    // The ID and the token are sent in HTTP headers.
    let value = |name: &str| value(name).filter(|value| !value.contains(char::is_control));
    let (key_id, secret_key) = (value("AWS_ACCESS_KEY_ID")?, value("AWS_SECRET_ACCESS_KEY")?);
    Some(AwsCredential { key_id, secret_key, token: value("AWS_SESSION_TOKEN") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_profile_is_read() {
        for text in [
            "\u{feff}AWS_ACCESS_KEY_ID=id\r\nAWS_SECRET_ACCESS_KEY=\"a=b\"\r\n",
            "[default] ; note\raws_access_key_id = id # note\raws_secret_access_key = a=b\t; note",
            "[other]\naws_access_key_id = no\n[default]\n# note\naws_access_key_id = id\naws_secret_access_key = a=b",
        ] {
            let credential = parse(text).unwrap();
            assert_eq!((&*credential.key_id, &*credential.secret_key, credential.token), ("id", "a=b", None));
        }
        for text in ["", "aws_access_key_id = id", "[other]\naws_access_key_id = id\naws_secret_access_key = key"] {
            assert!(parse(text).is_none(), "{text}");
        }
    }
}
