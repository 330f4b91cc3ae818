//! Validation of `spec.conversion`. Errors name the fields as upstream's internal type does.

use std::collections::HashSet;

use corten_api::api::admissionregistration::v1::WebhookClientConfig;
use corten_api::field::FieldErrors;
use corten_api::json::{items, text};
use serde::Deserialize;
use serde_json::Value;
use x509_parser::pem::Pem;

use super::status;
use crate::admission::validate_client_config;
use crate::meta::rfc_1035_problems;
use crate::text::invalid_value;

const CLIENT: &str = "spec.conversion.webhookClientConfig";
const VERSIONS: &str = "spec.conversion.conversionReviewVersions";

pub(super) fn validate(conversion: &Value, old: Option<&Value>, errs: &mut FieldErrors) {
    let (client, versions) = (client_config(conversion), items(&conversion["webhook"]["conversionReviewVersions"]));
    match text(&conversion["strategy"]) {
        "Webhook" => {
            match client {
                Some(client) => webhook(&client, conversion, old, errs),
                None => errs.required(CLIENT, "required when strategy is set to Webhook"),
            }
            return review_versions(versions, errs);
        }
        "None" => {}
        "" => errs.required("spec.conversion.strategy", ""),
        other => errs.not_supported("spec.conversion.strategy", other, &["None", "Webhook"]),
    }
    for (path, is_set) in [(CLIENT, client.is_some()), (VERSIONS, !versions.is_empty())] {
        if is_set {
            errs.forbidden(path, "should not be set when strategy is not set to Webhook");
        }
    }
}

fn client_config(conversion: &Value) -> Option<WebhookClientConfig> {
    WebhookClientConfig::deserialize(conversion["webhook"].get("clientConfig")?).ok()
}

fn webhook(client: &WebhookClientConfig, conversion: &Value, old: Option<&Value>, errs: &mut FieldErrors) {
    validate_client_config(client, CLIENT, errs);
    // Charts install a placeholder that is replaced later, so only a working definition is protected from a bad bundle.
    let works = |old: &Value| {
        let client = client_config(&old["spec"]["conversion"]);
        status::is_established(old) && client.as_ref().and_then(bundle_problem).is_none()
    };
    if old.is_some_and(works)
        && let Some(why) = bundle_problem(client)
    {
        let bundle = text(&conversion["webhook"]["clientConfig"]["caBundle"]);
        errs.invalid(format!("{CLIENT}.caBundle"), bundle, format!("unable to load root certificates: {why}"));
    }
}

fn bundle_problem(client: &WebhookClientConfig) -> Option<&'static str> {
    let blocks: Vec<Pem> = Pem::iter_from_buffer(&client.ca_bundle.as_ref()?.0).map_while(Result::ok).collect();
    if blocks.is_empty() {
        return Some("unable to parse bytes as PEM block");
    }
    blocks.iter().all(|block| block.parse_x509().is_err()).then_some("no valid certificate authority data seen")
}

fn review_versions(versions: &[Value], errs: &mut FieldErrors) {
    if versions.is_empty() {
        return errs.required(VERSIONS, "");
    }
    let mut seen = HashSet::new();
    for (index, version) in versions.iter().map(text).enumerate() {
        let is_new = seen.insert(version);
        for why in if is_new { rfc_1035_problems(version) } else { vec!["duplicate version".to_owned()] } {
            errs.invalid(format!("{VERSIONS}[{index}]"), version, why);
        }
    }
    if !seen.contains("v1") && !seen.contains("v1beta1") {
        invalid_value(&versions, "must include at least one of v1, v1beta1", VERSIONS, errs);
    }
}
