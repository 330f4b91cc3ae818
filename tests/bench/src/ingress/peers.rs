//! The backend, and nginx and Traefik with the same routes, headers and log fields as Corten.

use std::fs;

use anyhow::{Context, Result};
use corten_testkit::{Background, Lan, Sandbox};
use serde_json::{Value, json};

use super::{HOST, ROUTES, host};

/// The ports of Corten, nginx and Traefik.
pub(super) const HTTP_PORTS: [u16; 3] = [80, 8080, 9080];
pub(super) const HTTPS_PORTS: [u16; 3] = [443, 8443, 9443];
const BODY_BYTES: usize = 1024;
const NGINX_PROXY: &str = r#"
log_format json escape=json '$time_iso8601 {"status":$status,"client":"$remote_addr","method":"$request_method",'
    '"scheme":"$scheme","host":"$http_host","path":"$uri","protocol":"$server_protocol","route":"$server_name",'
    '"service":"$proxy_host","endpoint":"$upstream_addr","bytes":$body_bytes_sent,"seconds":$request_time}';
access_log nginx-access.log json buffer=256k flush=1s;
server_names_hash_max_size 8192;
ssl_certificate tls.crt;
ssl_certificate_key tls.key;
ssl_protocols TLSv1.3;
proxy_http_version 1.1;
proxy_set_header Connection "";
proxy_set_header Host $http_host;
proxy_set_header X-Forwarded-For $remote_addr;
proxy_set_header X-Forwarded-Host $http_host;
proxy_set_header X-Forwarded-Port $server_port;
proxy_set_header X-Forwarded-Proto $scheme;
proxy_set_header X-Real-IP $remote_addr;
"#;

/// Starts the backend on the outside machine, and both proxies on the server.
pub(super) fn start(lan: &Lan, certificate: &str, key: &str) -> Result<[Background; 3]> {
    let (server, backend) = (lan.server(), lan.outside.address());
    fs::write(server.dir().join("tls.crt"), certificate)?;
    fs::write(server.dir().join("tls.key"), key)?;
    let responder = format!("access_log off; server {{ listen 80; return 200 {}; }}", "x".repeat(BODY_BYTES));
    let mut proxy =
        format!("{NGINX_PROXY}upstream backend {{ server {backend}; keepalive 512; keepalive_requests 100000000; }}\n");
    for host in (0..ROUTES).map(host) {
        // Without `reuseport`, one worker accepts most connections.
        let listen = match host == HOST {
            true => format!("{} reuseport; listen {} ssl reuseport", HTTP_PORTS[1], HTTPS_PORTS[1]),
            false => HTTP_PORTS[1].to_string(),
        };
        proxy +=
            &format!("server {{ listen {listen}; server_name {host}; location / {{ proxy_pass http://backend; }} }}\n");
    }
    Ok([nginx(&lan.outside, "1", &responder)?, nginx(server, "auto", &proxy)?, traefik(server, backend)?])
}

fn nginx(sandbox: &Sandbox, workers: &str, http: &str) -> Result<Background> {
    let (program, dir) = (Sandbox::tool("CORTEN_NGINX").context("nginx is missing")?, sandbox.dir());
    let paths =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|name| format!("{name}_temp_path nginx;")).concat();
    let config = format!(
        "daemon off; pid nginx.pid; error_log stderr; worker_processes {workers}; events {{ worker_connections 1024; }}\n\
         http {{ {paths} keepalive_requests 100000000; {http} }}"
    );
    fs::write(dir.join("nginx.conf"), config)?;
    // The PID namespace ends the workers with their master.
    let command = sandbox
        .inside(["unshare", "--pid", "--kill-child"])
        .args([program])
        .args(["-e", "stderr", "-c", "nginx.conf", "-p"])
        .args([&dir]);
    sandbox.in_background(&command, &dir.join("nginx.log"))
}

fn traefik(server: &Sandbox, backend: &str) -> Result<Background> {
    let (program, dir) = (Sandbox::tool("CORTEN_TRAEFIK").context("Traefik is missing")?, server.dir());
    let router = |host: &str| json!({"rule": format!("Host(`{host}`)"), "service": "backend", "entryPoints": ["http"]});
    let mut routers: Value = (0..ROUTES).map(|index| (format!("r{index}"), router(&host(index)))).collect();
    // Traefik tries its routers in turn. This is its best case.
    routers[format!("r{}", ROUTES - 1)]["priority"] = json!(10_000);
    routers["tls"] = router(HOST);
    (routers["tls"]["entryPoints"], routers["tls"]["tls"]) = (json!(["https"]), json!({}));
    let routes = json!({
        "http": {"routers": routers, "services": {"backend": {"loadBalancer": {"servers": [{"url": format!("http://{backend}")}]}}}},
        "tls": {"certificates": [{"certFile": dir.join("tls.crt"), "keyFile": dir.join("tls.key")}]},
    });
    fs::write(dir.join("traefik.yaml"), routes.to_string())?;
    let command = server.inside([program]).env("NO_PROXY", "*").args([
        "--global.checkNewVersion=false",
        "--accessLog.bufferingSize=1000",
        &format!("--accessLog.filePath={}/traefik-access.log", dir.display()),
        &format!("--providers.file.filename={}/traefik.yaml", dir.display()),
        &format!("--entryPoints.http.address=:{}", HTTP_PORTS[2]),
        &format!("--entryPoints.https.address=:{}", HTTPS_PORTS[2]),
    ]);
    server.in_background(&command, &dir.join("traefik.log"))
}
