use super::*;

/// One line per endpoint: URL with repository, `ns` parameter and credentials.
fn endpoints(yaml: &str, image: &str, login: Option<(&str, &str)>) -> Vec<String> {
    let registries = Registries::parse(yaml, Path::new("/nonexistent")).expect(yaml);
    let login = login.map(|(user, password)| (user.to_owned(), password.to_owned()));
    let line = |endpoint: Endpoint| {
        let namespace = endpoint.namespace.map(|name| format!(" ns={name}")).unwrap_or_default();
        let credential = match endpoint.credential {
            Some(Credential::Password { user, password }) => format!(" {user}:{password}"),
            Some(Credential::Bearer(token)) => format!(" bearer {token}"),
            Some(Credential::RefreshToken(token)) => format!(" refresh {token}"),
            None => String::new(),
        };
        format!("{}/{}{namespace}{credential}", endpoint.url, endpoint.repository)
    };
    registries.endpoints(&image.parse().unwrap(), login.as_ref()).unwrap().into_iter().map(line).collect()
}

#[test]
fn an_empty_file_gives_the_default_endpoints() {
    let blank_keys = "configs:\n  docker.io:\n    auth:\n    tls:\n      ca_file: # path\n      key_file: ''\n";
    for yaml in [
        "",
        "# nothing\n",
        "---\n",
        "mirrors:\n---\n",
        "\u{feff}mirrors:\r\nconfigs:\r\n",
        "mirrors:\n  docker.io:\n",
        blank_keys,
        "configs: {a.test: {tls: {insecure_skip_verify: 'false'}}}",
    ] {
        assert_eq!(endpoints(yaml, "nginx", None), ["https://registry-1.docker.io/v2/library/nginx"]);
    }
    assert_eq!(endpoints("", "[::1]:5000/a", None), ["http://[::1]:5000/v2/a", "https://[::1]:5000/v2/a"]);
    assert_eq!(endpoints("", "127.example.com/a", None), ["https://127.example.com/v2/a"]);
}

#[test]
fn mirrors_come_first_and_only_they_are_rewritten() {
    let yaml = r#"
mirrors:
  docker.io:
    endpoint: [a.test, "http://b.test:5000/", "https://c.test/v2/hub/", "localhost:5000", "https://a.test/v2"]
    rewrite:
      "^library/(.*)": "base/$1"
      "(.+)": "other/$1"
  plain.test:5000:
    endpoint: ["http://plain.test:5000"]
  direct.test:
  "*":
    endpoint: [all.test]
"#;
    let expected = [
        "https://a.test/v2/base/nginx ns=docker.io",
        "http://b.test:5000/v2/base/nginx ns=docker.io",
        "https://c.test/v2/hub/base/nginx ns=docker.io",
        "http://localhost:5000/v2/base/nginx ns=docker.io",
        "https://registry-1.docker.io/v2/library/nginx",
    ];
    assert_eq!(endpoints(yaml, "nginx", None), expected);
    assert_eq!(endpoints(yaml, "team/a", None)[0], "https://a.test/v2/other/team/a ns=docker.io");
    assert_eq!(endpoints(yaml, "plain.test:5000/a", None), ["http://plain.test:5000/v2/a"]);
    assert_eq!(endpoints(yaml, "direct.test/a", None), ["https://direct.test/v2/a"]);
    assert_eq!(endpoints(yaml, "x.test/a", None), ["https://all.test/v2/a ns=x.test", "https://x.test/v2/a"]);
}

#[test]
fn each_host_gets_only_its_credentials() {
    let yaml = "
mirrors:
  docker.io: {endpoint: [a.test, b.test, c.test, d.test]}
configs:
  a.test:443: {auth: {username: no, password: 0012.50}}
  https://B.test/: {auth: {token: t}}
  c.test: {auth: {identity_token: r}}
  docker.io: {auth: {auth: aHViOmE6Yg==}}
";
    let mut expected = [
        "https://a.test/v2/x/y ns=docker.io no:0012.50",
        "https://b.test/v2/x/y ns=docker.io bearer t",
        "https://c.test/v2/x/y ns=docker.io refresh r",
        "https://d.test/v2/x/y ns=docker.io",
        "https://registry-1.docker.io/v2/x/y hub:a:b",
    ];
    assert_eq!(endpoints(yaml, "x/y", None), expected);
    expected[4] = "https://registry-1.docker.io/v2/x/y pod:secret";
    assert_eq!(endpoints(yaml, "x/y", Some(("pod", "secret"))), expected);
}

#[test]
fn errors_name_the_mistake_in_one_line_without_the_password() {
    for (yaml, expected) in [
        ("mirrors:\n---\nconfigs:", "several YAML documents"),
        ("mirrors:\n  *:\n", "in quotes"),
        ("mirrors: {a: {endpoint: b}}", "write a list"),
        ("configs: {a: {auth: {password:hunter2}}}", "with the space"),
        ("mirror: {}", "unknown field `mirror`"),
        ("mirrors: {a: {endpoints: [b]}}", "unknown field `endpoints`"),
        ("mirrors:\n  a:\n    endpoint: b", "line 3"),
        ("mirrors: {a: {endpoint: ['ftp://b']}}", "endpoint \"ftp://b\" is not a valid URL"),
        ("mirrors: {a: {endpoint: ['http//b']}}", "not a valid URL"),
        ("mirrors: {a: {endpoint: ['b:99999']}}", "invalid port"),
        ("mirrors: {a: {endpoint: ['http://me:hunter2@b']}}", "must not contain credentials"),
        ("mirrors: {a: {endpoint: [b], rewrite: {'(': x}}}", "unclosed group"),
        ("mirrors: {a: {rewrite: {x: z}}}", "add an endpoint"),
        ("mirrors: {a/b: {}}", "must be HOST"),
        ("mirrors: {a: {}, A: {}}", "listed twice"),
        ("mirrors: {a: {}, a: {}}", "duplicate"),
        ("configs: {a: {auth: {password: hunter2, user: me}}}", "unknown field `user`"),
        ("configs: {a: {auth: {password: hunter2}}}", "both username and password"),
        ("configs: {a: {auth: {auth: hunter2}}}", "base64"),
        ("configs: {a: {tls: {ca_file: ca.pem}}}", "/nonexistent/ca.pem"),
        ("configs: {a: {tls: {ca_file: /dev/null}}}", "no PEM certificate"),
        ("configs: {a: {tls: {key_file: key.pem}}}", "needs tls.cert_file"),
    ] {
        let error = Registries::parse(yaml, Path::new("/nonexistent")).err().expect(yaml);
        assert!(error.contains(expected) && !error.contains("hunter2") && !error.contains('\n'), "{yaml}: {error}");
    }
}
