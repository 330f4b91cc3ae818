//! The programs for the tests of the dashboard, `why`, metrics history, log search and history.

use crate::clients::Client;
use crate::dashboard;
use crate::download::conda;
use crate::requirements::E2E;

/// The clients of the main tests.
pub(crate) const CLIENTS: &[Client] = &[Client {
    variable: dashboard::CHROMIUM,
    description: "Chromium",
    tests: &[(E2E, "monitoring::browser::"), (E2E, "ingress::sign_in::"), (E2E, "ingress::tutorial::")],
    fetch: dashboard::chromium,
}];

/// The clients that only the long tests need. Debian's Prometheus has no Kubernetes service discovery.
pub(crate) const LONG_CLIENTS: &[Client] = &[Client {
    variable: "CORTEN_PROMETHEUS",
    description: "Prometheus",
    tests: &[(E2E, "monitoring::long_prometheus::")],
    fetch: || conda::program("prometheus"),
}];
