//! Errors that the proxy, the API server and the registry send before they have read the request.

use anyhow::ensure;
use corten_testkit::Program;

use super::{OUTSIDE_SERVICE, apply, check, curl, expect, run};

/// Sends without end over HTTP/2, until it sees a response.
const STREAMING_CLIENT: &str =
    r#"curl -sSk -m30 --noproxy '*' --http2-prior-knowledge -H 'Host: shop' -H "$2" -T - "$1" < /dev/zero"#;
/// Reads only after it has sent everything over HTTP/1.1, which takes four seconds.
const BLOCKING_CLIENT: &str = "
import http.client, ssl, sys, time, urllib.parse
url = urllib.parse.urlsplit(sys.argv[1])
if url.scheme == 'https':
    connection = http.client.HTTPSConnection(url.netloc, context=ssl._create_unverified_context())
else:
    connection = http.client.HTTPConnection(url.netloc)
body = (time.sleep(0.5) or bytes(1 << 20) for _ in range(8))
connection.request('PUT', url.path, body, dict([('Host', 'shop'), ('Content-Length', 8 << 20), sys.argv[2].split(': ')]))
print(connection.getresponse().read().decode())
";

#[test]
fn an_error_reaches_a_client_that_is_still_sending() {
    check(1, |lan| {
        let server = lan.server();
        lan.start(&[])?;
        apply(server, OUTSIDE_SERVICE)?;
        run(
            server,
            "create ingress closed --rule=shop/closed=web:80 --annotation=ingress.corten.dev/whitelist-source-range=127.0.0.1/32",
        )?;
        run(server, "create serviceaccount ci")?;
        run(server, "create rolebinding ci --clusterrole=edit --serviceaccount=default:ci")?;
        let token = run(server, "create token ci")?;
        expect(&curl(lan, server.address(), "http://shop/closed"), "403")?;

        let api = server.url();
        let mut uploads: Vec<(Program, String, &str)> = Vec::new();
        for (url, token, expected) in [
            (format!("{api}/api/v1/namespaces/default/configmaps/a"), "wrong", "Unauthorized"),
            (format!("{api}/api/v1/namespaces/other/configmaps/a"), token.trim(), "Forbidden"),
            (format!("{api}/api/v1/namespaces/default/configmaps/a"), token.trim(), "RequestEntityTooLarge"),
            (format!("{api}/v2/default/app/blobs/uploads/a"), "wrong", "UNAUTHORIZED"),
            (format!("{api}/v2/default/app/blobs/uploads/a"), token.trim(), "BLOB_UPLOAD_UNKNOWN"),
            (format!("http://{}/closed", server.address()), "none", "403 "),
        ] {
            for client in [&["sh", "-c", STREAMING_CLIENT, "curl"][..], &["python3", "-c", BLOCKING_CLIENT]] {
                let program = lan.outside.inside(client).args([&url, &format!("Authorization: Bearer {token}")]);
                uploads.push((program, format!("{} {url}", client[0]), expected));
            }
        }
        let mut failures = Vec::new();
        std::thread::scope(|scope| {
            let running: Vec<_> = uploads.iter().map(|(program, ..)| scope.spawn(|| program.output())).collect();
            for (thread, (_, name, expected)) in running.into_iter().zip(&uploads) {
                let output = thread.join().expect("no panic")?.all();
                if !output.contains(expected) {
                    failures.push(format!("{name}: no {expected:?} in {:?}", output.lines().last()));
                }
            }
            ensure!(failures.is_empty(), "{}", failures.join("\n"));
            Ok(())
        })
    });
}
