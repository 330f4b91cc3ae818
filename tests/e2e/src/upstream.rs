//! The real kube-apiserver on etcd, optionally with the scheduler and the controllers.

use std::fs;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_base::Clock;
use corten_pki::{Pki, PkiOptions};
use corten_testkit::{Background, Sandbox, eventually};

const START_TIMEOUT: Duration = Duration::from_secs(180);

/// A running kube-apiserver. The sandbox's kubeconfig and URL lead to it.
pub struct Upstream {
    /// kube-scheduler and kube-controller-manager, if they run.
    components: Vec<Background>,
    /// The kube-apiserver process.
    pub apiserver: Background,
    /// The etcd process.
    pub etcd: Background,
    /// The sandbox of the processes. It is dropped after them.
    pub sandbox: Sandbox,
}

impl Upstream {
    /// Starts both programs in a new sandbox, and waits until the API is ready.
    pub fn start() -> Result<Self> {
        Self::start_in(Sandbox::new().context("kube-apiserver cannot run here")?, &[])
    }

    /// Like [`Upstream::start`], in this sandbox and with additional options.
    pub fn start_in(sandbox: Sandbox, options: &[&str]) -> Result<Self> {
        let defaults = [
            // No controller creates the default ServiceAccounts.
            "--disable-admission-plugins=ServiceAccount",
            // The default in 1.36.
            "--feature-gates=MutatingAdmissionPolicy=true",
            "--runtime-config=admissionregistration.k8s.io/v1beta1=true",
        ];
        Self::start_api(sandbox, &[options, &defaults].concat())
    }

    /// Starts a whole control plane without client rate limits. Its nodes need no heartbeats.
    pub fn with_controllers() -> Result<Self> {
        let mut upstream = Self::start_api(Sandbox::new().context("kube-apiserver cannot run here")?, &[])?;
        let apiserver = Sandbox::tool("CORTEN_KUBE_APISERVER").context("kube-apiserver is missing")?;
        let controllers = ["--controllers=*,-node-lifecycle-controller"];
        for (name, options) in [("kube-scheduler", &[][..]), ("kube-controller-manager", &controllers)] {
            let sandbox = &upstream.sandbox;
            let command = sandbox.inside([apiserver.with_file_name(name)]).env("NO_PROXY", "*").args(options);
            let command = command.args(["--kube-api-qps=100000", "--kube-api-burst=100000", "--leader-elect=false"]);
            let command = command.args(["--secure-port=0", "--kubeconfig"]).args([sandbox.kubeconfig()]);
            upstream.components.push(sandbox.in_background(&command, &sandbox.dir().join(format!("{name}.log")))?);
        }
        Ok(upstream)
    }

    /// Returns the IDs of all processes, that of kube-apiserver first.
    #[must_use]
    pub fn pids(&self) -> Vec<u32> {
        [&self.apiserver, &self.etcd].into_iter().chain(&self.components).map(Background::pid).collect()
    }

    fn start_api(sandbox: Sandbox, options: &[&str]) -> Result<Self> {
        let program = Sandbox::tool("CORTEN_KUBE_APISERVER").context("kube-apiserver is missing")?;
        let etcd = Sandbox::tool("CORTEN_ETCD").context("etcd is missing")?.join("etcd");
        let file = |name: &str| sandbox.dir().join(name);
        let etcd = sandbox.inside([etcd]).args(["--data-dir"]).args([file("etcd")]);
        let etcd = sandbox.in_background(&etcd, &file("etcd.log"))?;

        let pki = test_pki()?;
        let serving = pki.issue_server("kube-apiserver", &[], &[sandbox.address().parse()?], Clock::system().now())?;
        fs::write(sandbox.kubeconfig(), pki.admin_kubeconfig(&sandbox.url(), &[]))?;
        let mut command = sandbox.inside([program]).env("NO_PROXY", "*").args(options).args([
            "--etcd-servers=http://127.0.0.1:2379",
            &format!("--advertise-address={}", sandbox.address()),
            "--authorization-mode=Node,RBAC",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-cluster-ip-range=10.43.0.0/16",
        ]);
        for (option, content) in [
            ("client-ca-file", pki.ca_pem()),
            ("tls-cert-file", &serving.certificate),
            ("tls-private-key-file", &serving.key),
            ("service-account-key-file", &serving.certificate),
            ("service-account-signing-key-file", &serving.key),
        ] {
            fs::write(file(option), content)?;
            command = command.args([format!("--{option}={}", file(option).display())]);
        }
        let apiserver = sandbox.in_background(&command, &file("apiserver.log"))?;
        let log = || fs::read_to_string(file("apiserver.log")).unwrap_or_default();
        let is_running = eventually("kube-apiserver is ready", START_TIMEOUT, || {
            std::thread::sleep(Duration::from_millis(500));
            Ok(apiserver.is_running()? && sandbox.kubectl(["get", "--raw=/readyz"]).run()? == "ok")
        });
        ensure!(is_running.with_context(log)?, "kube-apiserver exited:\n{}", log());
        Ok(Self { components: Vec::new(), apiserver, etcd, sandbox })
    }
}

/// Returns a new CA, whose API server certificate is valid for 127.0.0.1.
pub fn test_pki() -> Result<Pki> {
    let service_address = Ipv4Addr::LOCALHOST.into();
    let options = PkiOptions { node_name: "test".into(), addresses: vec![], service_address, names: vec![] };
    Ok(Pki::ephemeral(&options, Clock::system().now())?)
}
