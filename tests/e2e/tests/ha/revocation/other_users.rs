//! The revocation of certificate users and OpenID users, and at the etcd API.

use std::fs;

use anyhow::{Context, Result};
use corten_testkit::{Background, Lan, Program, Sandbox};
use serde_json::{Value, json};

use super::{ADD_DEV, Client, NODE_LOG, PODS, open, revoke, root, start_pod, token};
use crate::servers::{assert_mentions, check};

/// Writes `$1.key`, and `$1.crt` for the subject `$2`.
const REQUEST: &str = r#"
request=$(openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout $1.key -subj $2 | base64 -w0)
echo "{apiVersion: certificates.k8s.io/v1, kind: CertificateSigningRequest, metadata: {name: $1}, spec:
  {request: $request, signerName: kubernetes.io/kube-apiserver-client, usages: [client auth]}}" | sed '1i ---' | $KUBECTL create -f -
$KUBECTL certificate approve $1
$KUBECTL wait csr/$1 --for=jsonpath={.status.certificate}
$KUBECTL get csr/$1 -ojsonpath={.status.certificate} | base64 -d > $1.crt
"#;

/// Writes the files of an OpenID provider, and prints a token with the claims `$1`.
const PROVIDER: &str = r#"
encode() { basenc --base64url -w0 | tr -d =; }
openssl req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.crt -subj /CN=ca
openssl req -x509 -key ca.key -out tls.crt -subj /CN=provider -CA ca.crt -CAkey ca.key \
  -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1
modulus=$(openssl rsa -in ca.key -noout -modulus | cut -d= -f2 | basenc --base16 -d | encode)
printf '{"keys":[{"kty":"RSA","e":"AQAB","n":"%s"}]}' $modulus > keys
mkdir .well-known
printf '{"issuer":"%s","jwks_uri":"%s/keys"}' $2 $2 > .well-known/openid-configuration
body=$(printf '{"alg":"RS256"}' | encode).$(printf %s "$1" | encode)
echo $body.$(printf %s $body | openssl dgst -sha256 -sign ca.key | encode)
"#;
const ISSUER: &str = "https://127.0.0.1:9443";

fn shell(host: &Sandbox, script: &str) -> Program {
    let program = host.inside(["sh", "-ec", &format!("cd \"$0\"\n{script}")]).args([host.dir()]);
    program
        .env("KUBECTL", host.kubectl_program())
        .env("KUBECONFIG", host.kubeconfig())
        .env("HOME", host.dir())
        .env("NO_PROXY", "*")
}

fn certificate<'a>(lan: &'a Lan, file: &str, subject: &str) -> Result<Client<'a>> {
    shell(lan.server(), REQUEST).args([file, subject]).run()?;
    Client::with_certificate(lan, &lan.server().dir().join(file))
}

/// Starts a server on which the group `team` has all permissions. Returns its provider, and `dev` of that group.
fn start_with_provider(lan: &Lan) -> Result<(Background, Client<'_>)> {
    let server = lan.server();
    let claims = json!({"iss": ISSUER, "aud": "corten", "sub": "dev", "groups": ["team"], "exp": u32::MAX});
    let signed_in = Client::with_token(lan, &shell(server, PROVIDER).args([&claims.to_string(), ISSUER]).run()?);
    let serve = shell(server, "exec openssl s_server -WWW -accept 127.0.0.1:9443 -cert tls.crt -key ca.key");
    let provider = open(lan, &serve, "ACCEPT")?;
    let ca = format!("--oidc-ca-file={}/ca.crt", server.dir().display());
    lan.start_servers(
        1,
        &[
            "--oidc-issuer-url",
            ISSUER,
            &ca,
            "--oidc-client-id=corten",
            "--oidc-groups-claim=groups",
            "--oidc-username-prefix=-",
        ],
    )?;
    server.kubectl("create clusterrolebinding team --clusterrole=cluster-admin --group=team".split(' ')).run()?;
    Ok((provider, signed_in))
}

/// Returns a client, its session, and the service account tokens that they obtain.
fn with_derived(client: Client<'_>) -> Result<Vec<Client<'_>>> {
    let lan = client.lan;
    let request_token = |client: &Client<'_>| {
        let request = client.curl(lan.server(), "6443/api/v1/namespaces/demo/serviceaccounts/robot/token");
        let response: Value = serde_json::from_str(&request.args(["--json", r#"{"spec": {}}"#]).run()?)?;
        anyhow::Ok(Client::with_token(lan, response["status"]["token"].as_str().with_context(|| response.to_string())?))
    };
    let session = client.dashboard_session()?;
    let robot = request_token(&client)?;
    Ok(vec![request_token(&session)?, request_token(&robot)?, session, robot, client])
}

#[test]
fn a_manager_revokes_only_the_tokens_of_a_name() {
    check(1, |lan| {
        let server = lan.server();
        let (_provider, signed_in) = start_with_provider(lan)?;
        let lead = root(server, "user add lead --role admin -n demo --cluster-role corten:user-manager").run()?;
        fs::write(lan.outside.kubeconfig(), lead)?;
        let manager = |command: &str| {
            let program = lan.outside.inside([server.program()]).args(command.split(' ')).env("NO_PROXY", "*");
            program.args(["--kubeconfig"]).args([lan.outside.kubeconfig()])
        };
        for command in [
            "create serviceaccount robot -n demo",
            "create clusterrolebinding robot --clusterrole=cluster-admin --serviceaccount=demo:robot",
            "create clusterrolebinding nodes --clusterrole=system:kubelet-api-admin --group=system:authenticated",
        ] {
            server.kubectl(command.split(' ')).run()?;
        }
        start_pod(&lan.outside, server)?;
        let streams = |clients: &[Client<'_>]| -> Result<Vec<_>> {
            clients.iter().flat_map(|client| [client.watch(server), client.stream(server, NODE_LOG)]).collect()
        };
        let expect = |clients: &[Client<'_>], code: u16| {
            for (index, client) in clients.iter().enumerate() {
                assert_eq!([client.status(server, PODS)?, client.status(server, "10250/pods")?], [code; 2], "{index}");
            }
            anyhow::Ok(())
        };
        let mut namesakes = with_derived(certificate(lan, "dev", "/O=team/CN=dev")?)?;
        namesakes.push(signed_in);
        let mut lasting = streams(&namesakes)?;

        let mut output = manager(ADD_DEV).run()?;
        for command in ["user renew dev --revoke-old", "user revoke dev"] {
            let added = with_derived(Client::with_token(lan, token(&output)?))?;
            output = revoke(&manager(command), streams(&added)?)?;
            expect(&added, 401)?;
            expect(&namesakes, 200)?;
            assert_mentions(&output, &["stay valid", "1 of 1"]);
        }
        let list = manager("user list").run()?;
        assert!(list.contains("revoked") && !list.contains("system:"), "{list}");

        let again = with_derived(Client::with_token(lan, token(&manager(ADD_DEV).run()?)?))?;
        lasting.extend(streams(&again)?);
        revoke(&root(server, "user revoke dev"), lasting)?;
        // A manager cannot undo that revocation either.
        manager(ADD_DEV).run()?;
        manager("user revoke dev").run()?;
        expect(&again, 401)?;
        expect(&namesakes, 401)
    });
}

#[test]
fn a_name_loses_its_certificates_and_id_tokens() {
    check(1, |lan| {
        let server = lan.server();
        let (_provider, signed_in) = start_with_provider(lan)?;
        let old = certificate(lan, "old", "/O=team/CN=dev")?;
        let two_names = certificate(lan, "two", "/O=team/CN=other/CN=dev")?;
        let browser = signed_in.dashboard_session()?;
        assert_eq!(signed_in.status(server, "10250/pods")?, 200);

        assert_mentions(&root(server, "user revoke dev").fail()?, &["--force"]);
        let clients = [&old, &two_names, &signed_in, &browser];
        let streams = clients.iter().map(|client| client.watch(server)).collect::<Result<_>>()?;
        revoke(&root(server, "user revoke dev --force"), streams)?;
        for client in clients {
            assert_eq!([client.status(server, PODS)?, client.status(server, "10250/pods")?], [401; 2]);
        }
        assert_eq!(certificate(lan, "new", "/O=team/CN=dev")?.status(server, PODS)?, 200);
        root(server, "user unblock dev").run()?;
        assert_eq!([signed_in.status(server, PODS)?, old.status(server, PODS)?], [200, 401]);
        Ok(())
    });
}

#[test]
fn the_etcd_api_refuses_a_revoked_administrator() {
    let Some(tools) = Sandbox::tool("CORTEN_ETCD") else { return };
    check(1, |lan| {
        let server = lan.server();
        lan.start_servers(1, &["--etcd-listen=127.0.0.1:2379"])?;
        let pki = server.data_dir().join("pki");
        for file in ["admin.crt", "admin.key"] {
            fs::copy(pki.join(file), server.dir().join(file))?;
        }
        let [copy, own] = [server.dir(), pki.clone()].map(|dir| {
            let etcdctl = server.inside([tools.join("etcdctl")]).env("ETCDCTL_CACERT", pki.join("ca.crt"));
            let etcdctl = etcdctl.env("ETCDCTL_CERT", dir.join("admin.crt")).env("ETCDCTL_KEY", dir.join("admin.key"));
            etcdctl.args(["--endpoints=https://127.0.0.1:2379", "get", "/registry/corten/version"])
        });
        copy.run()?;
        let connect = "exec openssl s_client -ign_eof -connect 127.0.0.1:2379 -alpn h2 -cert admin.crt -key admin.key";
        let connection = open(lan, &shell(server, connect), "ALPN protocol: h2")?;
        revoke(&root(server, "user revoke admin.conf"), vec![connection])?;
        copy.fail()?;
        own.run().map(drop)
    });
}
