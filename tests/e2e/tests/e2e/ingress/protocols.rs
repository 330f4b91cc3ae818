//! gRPC, TLS backends and IPv6, with etcd and etcdctl as the server and the client.

use corten_testkit::Sandbox;

use super::{OUTSIDE_SERVICE, apply, check, create_certificates, curl, expect, in_directory, run};

#[test]
fn grpc_calls_and_streams_reach_plain_and_tls_backends() {
    let Some(etcd) = Sandbox::tool("CORTEN_ETCD") else { return };
    check(1, |lan| {
        let (server, log) = (lan.server(), |name: &str| lan.server().dir().join(name));
        create_certificates(lan)?;
        lan.start(&[])?;
        apply(server, OUTSIDE_SERVICE)?;
        run(server, "create secret tls tls --cert=tls.crt --key=tls.key")?;
        run(server, "create ingress etcd --rule=localhost/*=web:80,tls=tls")?;
        let set_protocol = |name: &str| {
            run(server, &format!("annotate --overwrite ingress etcd ingress.corten.dev/backend-protocol={name}"))
        };
        let etcdctl = |words: &str| {
            let options = ["--endpoints=https://localhost:443", "--cacert=ca.crt"];
            in_directory(server, server.inside([etcd.join("etcdctl")]).args(options).args(words.split(' ')))
        };
        for (scheme, grpc) in [("http", "GRPC"), ("https", "GRPCS")] {
            let url = format!("{scheme}://{}:8080", lan.outside.address());
            let options = format!(
                "--data-dir={scheme} --cert-file=tls.crt --key-file=tls.key --listen-client-urls={url} --advertise-client-urls={url}"
            );
            let backend = in_directory(server, lan.outside.inside([etcd.join("etcd")]).args(options.split(' ')));
            let _backend = lan.outside.in_background(&backend, &log("etcd.log"))?;
            set_protocol(grpc)?;
            expect(&etcdctl("put key first"), "OK")?;
            expect(&etcdctl("get key --rev=1000"), "future revision")?;
            let _watch = server.in_background(&etcdctl("watch key --rev=1"), &log(grpc))?;
            let watched = server.inside(["cat"]).args([log(grpc)]);
            expect(&watched, "first")?;
            etcdctl("put key second").run()?;
            expect(&watched, "second")?;

            set_protocol(&scheme.to_uppercase())?;
            expect(&curl(lan, server.address(), "https://localhost/version").args(["-k"]), "etcdserver")?;
            let over_ipv6 = "curl -sSk --noproxy * --connect-to ::[::1]: https://localhost/version";
            expect(&server.inside(over_ipv6.split(' ')), "etcdserver")?;
        }
        Ok(())
    });
}
