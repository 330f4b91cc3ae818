//! Converts the options to the settings of the components, which also checks them.

mod acme;
mod audit;
mod engines;
mod etcd;
mod oidc;
pub mod registries;

use anyhow::{Context, anyhow};
use corten_apiserver::Server;
use corten_config::Options;
use corten_config::cluster::REGISTRIES;
use corten_image::Registries;
use corten_options::Components;
use corten_scheduler::Profile;

pub(crate) use acme::acme;
pub(crate) use audit::audit;
pub use engines::Engines;
pub(crate) use engines::log_limits;
pub use etcd::datastore_tls;

pub(crate) const COMPONENTS: Components = Components {
    check,
    check_change,
    apply,
    host_addresses: || corten_network::host_addresses().into_keys().collect(),
};

/// Checks that the options fit together, and that their files are valid.
pub fn check(options: &Options) -> anyhow::Result<()> {
    options.check_consistency()?;
    for name in &options.disable_controllers {
        let invalid = |why| anyhow!("invalid value '{name}' for '--disable-controllers': {why}");
        corten_controllers::parse_controller_name(name).map_err(invalid)?;
    }
    audit(options)?;
    oidc::oidc(options)?;
    acme(options)?;
    scheduler_profiles(options).map(drop)
}

fn check_change(options: &Options, is_changed: &dyn Fn(&str) -> bool) -> anyhow::Result<()> {
    check(options)?;
    corten_alerts::Settings::of(options)?;
    if let Some(path) = options.private_registry.as_ref().filter(|_| is_changed(REGISTRIES)) {
        Registries::load(path).context("cannot use --private-registry")?;
    }
    Ok(())
}

/// Applies the live options of the API server. An invalid file leaves the previous providers in effect.
pub(crate) fn apply(server: &Server, options: &Options) -> anyhow::Result<()> {
    server.set_admission_plugins(&options.enable_admission_plugins);
    Ok(server.set_oidc_providers(oidc::oidc(options)?)?)
}

pub(crate) fn scheduler_profiles(options: &Options) -> anyhow::Result<Vec<Profile>> {
    let parse = |content: &[u8]| Ok(corten_scheduler::profiles(content)?);
    let profiles = options.parse_file("scheduler-config", options.scheduler_config.as_deref(), parse)?;
    Ok(profiles.unwrap_or_else(|| vec![Profile::default()]))
}

#[cfg(test)]
mod tests {
    use corten_admin_api::config::Value;
    use corten_admin_api::files::MAIN;
    use corten_api::k8s_openapi::ByteString;
    use corten_config::Values;
    use corten_config::cluster::{Document, Source, validate};
    use corten_config::network::Ranges;
    use corten_runtime::LogLimits;

    use super::*;

    #[test]
    fn a_change_that_a_component_cannot_use_is_refused() {
        let scratch = tempfile::tempdir().unwrap();
        let text = |text: &str| Value::Text(text.to_owned());
        let file = |content: &str| Value::File([(MAIN.to_owned(), ByteString(content.into()))].into());
        let check = |name: &str, value| {
            let mut new = Document::initial();
            new.apply(&[(name.to_owned(), Some(value))].into(), &Source::User("admin".to_owned()));
            validate(&Document::initial(), &new, Ranges::default(), &[], scratch.path(), check_change)
        };
        check("private-registry", file("")).unwrap();
        check("disable-controllers", text("cronjob")).unwrap();
        for (name, value, expected) in [
            ("oidc-client-id", text("a"), "require both"),
            (
                "disable-controllers",
                text("cronjob,other"),
                "'other' for '--disable-controllers': valid controllers are",
            ),
            ("alert-cluster-name", text("a/b"), "--alert-cluster-name"),
            ("scheduler-config", file("["), "cannot use --scheduler-config"),
            ("private-registry", file("[1]"), "cannot use --private-registry"),
        ] {
            let error = format!("{:#}", check(name, value).unwrap_err());
            assert!(error.contains(expected) && !error.contains(scratch.path().to_str().unwrap()), "{error}");
        }
    }

    #[test]
    fn the_default_log_limits_are_those_of_the_runtime() {
        assert_eq!(log_limits(&Values::default().parse().unwrap()), LogLimits::default());
    }
}
