//! `corten dashboard`, the embedded files, the node's inventory, and pages behind `kubectl proxy`.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};
use corten_e2e::docker::Host;
use corten_testkit::{Sandbox, eventually};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Prints the status, headers and body of a response as JSON. Its arguments are the CA, the URL, the headers and a body.
const FETCH: &str = "import json, ssl, sys, urllib.request as r
ca, url, headers, body = sys.argv[1:]
context = ssl.create_default_context(cafile=ca)
context.verify_flags &= ~ssl.VERIFY_X509_STRICT
opener = r.build_opener(r.ProxyHandler({}), r.HTTPSHandler(context=context))
try: response = opener.open(r.Request(url, body.encode() or None, json.loads(headers)))
except r.HTTPError as error: response = error
headers = {name.lower(): value for name, value in response.headers.items()}
print(json.dumps({'status': response.status, 'headers': headers, 'body': response.read().decode()}))";

pub(super) fn fetch(sandbox: &Sandbox, url: &str, headers: &Value, body: &str) -> Result<Value> {
    let program = sandbox.inside(["python3", "-c", FETCH]).args([sandbox.data_dir().join("pki/ca.crt")]);
    Ok(serde_json::from_str(&program.args([url, &headers.to_string(), body]).run()?)?)
}

pub(super) fn body(response: &Value) -> Result<Value> {
    serde_json::from_str(response["body"].as_str().unwrap_or_default()).with_context(|| response.to_string())
}

/// Runs `corten dashboard`, and returns the headers of a browser with the session.
fn sign_in(sandbox: &Sandbox, args: &[&str]) -> Result<Value> {
    let link = sandbox.inside([sandbox.program()]).args(["dashboard", "-o", "json"]).args(args).run()?;
    let link: Value = serde_json::from_str(&link)?;
    let (page, code) = link["url"].as_str().and_then(|url| url.split_once("#code=")).context("no link")?;
    assert_eq!(page, format!("{}/ui/", sandbox.url()));
    let session = body(&fetch(sandbox, &format!("{page}session"), &json!({}), &json!({"code": code}).to_string())?)?;
    let token = session["token"].as_str().with_context(|| session.to_string())?;
    Ok(json!({"Authorization": format!("Bearer {token}"), "User-Agent": "Mozilla/5.0"}))
}

#[test]
fn a_link_signs_in_and_the_session_survives_a_restart() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let sandbox = &host.sandbox;
    let get = |path: &str, headers: &Value| fetch(sandbox, &format!("{}{path}", sandbox.url()), headers, "");
    let page = get("/ui", &json!({"User-Agent": "Mozilla/5.0"}))?;
    assert_eq!(page["status"], 200, "{page}");
    assert!(page["headers"]["content-security-policy"].as_str().unwrap().starts_with("default-src 'none'; "), "{page}");

    let admin = sign_in(sandbox, &["--data-dir", sandbox.data_dir().to_str().unwrap()])?;
    let guest = sign_in(sandbox, &["--kubeconfig", sandbox.kubeconfig().to_str().unwrap(), "--as", "guest"])?;
    let inventory = format!("/api/v1/nodes/{}/proxy/inventory", sandbox.node_name());
    let (images, containers) = (format!("{inventory}/images"), format!("{inventory}/containers"));
    assert_eq!(get(&images, &guest)?["status"], 403);
    let response = get(&images, &admin)?;
    assert_eq!(response["headers"]["content-security-policy"], "sandbox");
    let list = body(&response)?;
    let testbox = list["items"].as_array().unwrap().iter().find(|image| image["names"][0] == "localhost/testbox:v1");
    assert!(testbox.is_some_and(|image| image["sizeBytes"].as_u64() > Some(0)), "{list}");
    assert_eq!(body(&get(&containers, &admin)?)?, json!({"items": []}));
    host.docker(["create", "--name", "stopped", "busybox"]).run()?;

    sandbox.terminate()?;
    sandbox.start()?;
    let list = body(&get(&containers, &admin)?)?;
    assert_eq!((&list["items"][0]["Names"], &list["items"][0]["State"]), (&json!(["/stopped"]), &json!("created")));

    let log = sandbox.dir().join("proxy.log");
    let _proxy = sandbox.in_background(&sandbox.kubectl(["proxy", "--port=8001"]), &log)?;
    let browser = json!({"User-Agent": "Mozilla/5.0", "Sec-Fetch-Site": "same-origin", "Sec-Fetch-Dest": "script"});
    let relayed = eventually("kubectl proxy responds", TIMEOUT, || {
        fetch(sandbox, &format!("http://127.0.0.1:8001{images}"), &browser, "")
    });
    let relayed = relayed.with_context(|| fs::read_to_string(&log).unwrap_or_default())?;
    assert_eq!((&relayed["status"], &relayed["headers"]["content-security-policy"]), (&json!(200), &Value::Null));
    Ok(())
}
