//! The variants of S3 that no server here has. The end-to-end tests use a real one.

#![cfg(test)]

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use corten_backup::{Objects, S3Options};

/// Writes an empty object to a server that chooses its response from the request's head and number.
fn put(
    options: S3Options,
    count: usize,
    respond: fn(&str, usize) -> (&'static str, &'static str),
) -> anyhow::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let endpoint = Some(format!("http://{}", listener.local_addr()?));
    std::thread::spawn(move || {
        for (number, mut stream) in listener.incoming().map_while(Result::ok).enumerate() {
            let head: String =
                BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let (status, body) = respond(&head, number);
            let _ = write!(
                stream,
                "HTTP/1.1 {status}\r\netag: \"1\"\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
        }
    });
    let mut credentials = tempfile::NamedTempFile::new()?;
    writeln!(credentials, "aws_access_key_id = a\naws_secret_access_key = b")?;
    let options = S3Options {
        endpoint,
        credentials_file: Some(credentials.path().into()),
        region: Some("us-east-1".into()),
        ..options
    };
    let objects = Objects::open(&"s3://bucket/prefix".parse().map_err(anyhow::Error::msg)?, &options)?;
    (0..count).try_for_each(|_| objects.put("name", Vec::new()))
}

fn error(respond: fn(&str, usize) -> (&'static str, &'static str)) -> String {
    format!("{:#}", put(S3Options::default(), 1, respond).unwrap_err())
}

#[test]
fn a_refusal_names_the_option_that_avoids_it() {
    let object_lock = |head: &str, _| match head.contains("x-amz-checksum-sha256") {
        true => ("200 OK", ""),
        false => {
            ("400 Bad Request", "Content-MD5 OR x-amz-checksum- HTTP header is required with Object Lock parameters")
        }
    };
    assert!(error(object_lock).ends_with("snapshot-s3-checksums"));
    put(S3Options { has_checksums: true, ..S3Options::default() }, 1, object_lock).unwrap();
    assert!(
        error(|_, _| ("403 Forbidden", "<Code>SecondLevelDomainForbidden</Code>"))
            .ends_with("snapshot-s3-virtual-hosted")
    );
    let moved = error(|_, _| ("301 Moved Permanently\r\nx-amz-bucket-region: eu-west-3", ""));
    assert!(moved.contains("the bucket is in the region eu-west-3: set snapshot-s3-region"), "{moved}");
}

#[test]
fn a_busy_service_is_asked_again() {
    put(S3Options::default(), 2, |_, number| if number == 1 { ("503 Slow Down", "") } else { ("200 OK", "") }).unwrap();
}
