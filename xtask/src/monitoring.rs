//! The programs for the tests of the dashboard, `why`, alerts, metrics history, log search and history.

use crate::download::{conda, debian, python};
use crate::requirements::{Client, E2E};
use crate::{base_images, dashboard};

/// The clients of the main tests.
pub(crate) const CLIENTS: &[Client] = &[
    Client {
        variable: dashboard::CHROMIUM,
        description: "Chromium",
        tests: &[(E2E, "monitoring::browser::"), (E2E, "ingress::sign_in::"), (E2E, "ingress::tutorial::")],
        fetch: dashboard::chromium,
    },
    Client {
        variable: "CORTEN_PROMETHEUS",
        description: "Prometheus",
        tests: &[(E2E, "monitoring::long_prometheus::")],
        fetch: || conda::program("prometheus"),
    },
    Client {
        variable: "CORTEN_SHOP_IMAGES",
        description: "images of nginx, Node.js and PostgreSQL",
        tests: &[(E2E, "monitoring::long_questions::")],
        fetch: base_images::build_for_shop,
    },
    ALERTMANAGER,
    SMTP,
    Client {
        variable: "CORTEN_NTFY",
        description: "ntfy",
        tests: ALERT_TESTS,
        fetch: || debian::file("ntfy", "trixie", "usr/bin/ntfy"),
    },
];

const ALERT_TESTS: &[(&str, &str)] =
    &[(E2E, "monitoring::long_alerts::every_kind"), (E2E, "monitoring::long_alerts::alerts_survive")];

pub(crate) const ALERTMANAGER: Client = Client {
    variable: "CORTEN_ALERTMANAGER",
    description: "Alertmanager",
    tests: ALERT_TESTS,
    fetch: || debian::file("prometheus-alertmanager", "trixie", "usr/bin/prometheus-alertmanager"),
};

pub(crate) const SMTP: Client = Client {
    variable: "CORTEN_SMTP_PYTHON",
    description: "aiosmtpd",
    tests: ALERT_TESTS,
    fetch: || python::environment("aiosmtpd"),
};
