//! ValidatingWebhookConfiguration and MutatingWebhookConfiguration strategies.
//!
//! Wording: pkg/apis/admissionregistration/validation of Kubernetes v1.36.

use std::collections::HashSet;

use corten_api::api::admissionregistration::v1::{
    MatchCondition, MutatingWebhook, MutatingWebhookConfiguration, RuleWithOperations, ValidatingWebhook,
    ValidatingWebhookConfiguration, WebhookClientConfig,
};
use corten_api::field::FieldErrors;
use corten_api::meta::LabelSelector;
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::{Value, json};

use super::expressions::InvalidExpressions;
use super::policies;
use super::rules;
use crate::kind::Kind;
use crate::meta::rfc_1035_problems;
use crate::selectors;
use crate::table::{AGE, NAME, number};
use crate::{ColumnHead, text};

const VERSIONS: [&str; 2] = ["v1", "v1beta1"];

pub(crate) struct ValidatingWebhooks;

impl Kind for ValidatingWebhooks {
    type Object = ValidatingWebhookConfiguration;

    const NAMES: Names<'static> = policies::names::<ValidatingWebhookConfiguration>("validatingwebhookconfiguration");
    const UNCONDITIONAL_UPDATE: bool = false;
    const QUALIFIED_FINALIZERS: bool = false;
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, number("Webhooks"), AGE];
    const GENERATION: bool = true;

    fn cells(config: &ValidatingWebhookConfiguration, _now: Timestamp) -> Vec<Value> {
        let count = config.webhooks.as_ref().map_or(0, Vec::len);
        vec![json!(count)]
    }

    fn default(config: &mut ValidatingWebhookConfiguration) {
        config.webhooks.iter_mut().flatten().for_each(|webhook| validating_mut(webhook).default());
    }

    fn validate(
        config: &ValidatingWebhookConfiguration,
        old: Option<&ValidatingWebhookConfiguration>,
        errs: &mut FieldErrors,
    ) {
        let find = |config: &ValidatingWebhookConfiguration| {
            invalid_conditions(config.webhooks.iter().flatten().map(|webhook| webhook.match_conditions.as_deref()))
        };
        InvalidExpressions::report(config, old, find, errs);
        let mut names = HashSet::new();
        for (index, webhook) in config.webhooks.iter().flatten().enumerate() {
            let mut copy = webhook.clone();
            validating_mut(&mut copy).validate(&format!("webhooks[{index}]"), &mut names, errs);
        }
    }
}

pub(crate) struct MutatingWebhooks;

impl Kind for MutatingWebhooks {
    type Object = MutatingWebhookConfiguration;

    const NAMES: Names<'static> = policies::names::<MutatingWebhookConfiguration>("mutatingwebhookconfiguration");
    const UNCONDITIONAL_UPDATE: bool = false;
    const QUALIFIED_FINALIZERS: bool = false;
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, number("Webhooks"), AGE];
    const GENERATION: bool = true;

    fn cells(config: &MutatingWebhookConfiguration, _now: Timestamp) -> Vec<Value> {
        let count = config.webhooks.as_ref().map_or(0, Vec::len);
        vec![json!(count)]
    }

    fn default(config: &mut MutatingWebhookConfiguration) {
        for webhook in config.webhooks.iter_mut().flatten() {
            webhook.reinvocation_policy.get_or_insert_with(|| "Never".to_owned());
            mutating_mut(webhook).default();
        }
    }

    fn validate(
        config: &MutatingWebhookConfiguration,
        old: Option<&MutatingWebhookConfiguration>,
        errs: &mut FieldErrors,
    ) {
        let find = |config: &MutatingWebhookConfiguration| {
            invalid_conditions(config.webhooks.iter().flatten().map(|webhook| webhook.match_conditions.as_deref()))
        };
        InvalidExpressions::report(config, old, find, errs);
        let mut names = HashSet::new();
        for (index, webhook) in config.webhooks.iter().flatten().enumerate() {
            let path = format!("webhooks[{index}]");
            let mut copy = webhook.clone();
            mutating_mut(&mut copy).validate(&path, &mut names, errs);
            text::one_of(
                webhook.reinvocation_policy.as_deref(),
                &["IfNeeded", "Never"],
                &format!("{path}.reinvocationPolicy"),
                errs,
            );
        }
    }
}

/// Compiles the match conditions of each webhook.
fn invalid_conditions<'a>(webhooks: impl Iterator<Item = Option<&'a [MatchCondition]>>) -> InvalidExpressions {
    let mut invalid = InvalidExpressions::default();
    for (index, conditions) in webhooks.enumerate() {
        invalid.check_conditions(&format!("webhooks[{index}]"), conditions, false);
    }
    invalid
}

/// The fields that validating and mutating webhooks share.
struct Webhook<'a> {
    versions: &'a mut Vec<String>,
    client: &'a mut WebhookClientConfig,
    failure_policy: &'a mut Option<String>,
    conditions: &'a mut Option<Vec<MatchCondition>>,
    match_policy: &'a mut Option<String>,
    name: &'a mut String,
    namespace_selector: &'a mut Option<LabelSelector>,
    object_selector: &'a mut Option<LabelSelector>,
    rules: &'a mut Option<Vec<RuleWithOperations>>,
    side_effects: &'a mut String,
    timeout: &'a mut Option<i32>,
}

fn validating_mut(webhook: &mut ValidatingWebhook) -> Webhook<'_> {
    Webhook {
        versions: &mut webhook.admission_review_versions,
        client: &mut webhook.client_config,
        failure_policy: &mut webhook.failure_policy,
        conditions: &mut webhook.match_conditions,
        match_policy: &mut webhook.match_policy,
        name: &mut webhook.name,
        namespace_selector: &mut webhook.namespace_selector,
        object_selector: &mut webhook.object_selector,
        rules: &mut webhook.rules,
        side_effects: &mut webhook.side_effects,
        timeout: &mut webhook.timeout_seconds,
    }
}

fn mutating_mut(webhook: &mut MutatingWebhook) -> Webhook<'_> {
    Webhook {
        versions: &mut webhook.admission_review_versions,
        client: &mut webhook.client_config,
        failure_policy: &mut webhook.failure_policy,
        conditions: &mut webhook.match_conditions,
        match_policy: &mut webhook.match_policy,
        name: &mut webhook.name,
        namespace_selector: &mut webhook.namespace_selector,
        object_selector: &mut webhook.object_selector,
        rules: &mut webhook.rules,
        side_effects: &mut webhook.side_effects,
        timeout: &mut webhook.timeout_seconds,
    }
}

impl Webhook<'_> {
    fn default(self) {
        self.failure_policy.get_or_insert_with(|| "Fail".to_owned());
        self.match_policy.get_or_insert_with(|| "Equivalent".to_owned());
        self.namespace_selector.get_or_insert_default();
        self.object_selector.get_or_insert_default();
        self.timeout.get_or_insert(10);
        if let Some(service) = &mut self.client.service {
            service.port.get_or_insert(443);
        }
        self.rules.iter_mut().flatten().for_each(|rule| rules::default_scope(&mut rule.scope));
    }

    fn validate(self, path: &str, names: &mut HashSet<String>, errs: &mut FieldErrors) {
        validate_fully_qualified_name(self.name, &format!("{path}.name"), errs);
        if !names.insert(self.name.clone()) {
            errs.duplicate(format!("{path}.name"), &*self.name);
        }
        for (index, rule) in self.rules.iter().flatten().enumerate() {
            rules::validate_rule(rule, &format!("{path}.rules[{index}]"), errs);
        }
        text::one_of(self.failure_policy.as_deref(), &["Fail", "Ignore"], &format!("{path}.failurePolicy"), errs);
        text::one_of(self.match_policy.as_deref(), &["Equivalent", "Exact"], &format!("{path}.matchPolicy"), errs);
        match self.side_effects.as_str() {
            "" => errs.required(format!("{path}.sideEffects"), "must specify one of None, NoneOnDryRun"),
            given => text::one_of(Some(given), &["None", "NoneOnDryRun"], &format!("{path}.sideEffects"), errs),
        }
        if let Some(seconds) = self.timeout.filter(|seconds| !(1..=30).contains(seconds)) {
            let why = "the timeout value must be between 1 and 30 seconds";
            errs.invalid(format!("{path}.timeoutSeconds"), seconds, why);
        }
        selectors::validate_optional(self.namespace_selector.as_ref(), &format!("{path}.namespaceSelector"), errs);
        selectors::validate_optional(self.object_selector.as_ref(), &format!("{path}.objectSelector"), errs);
        rules::validate_client_config(self.client, &format!("{path}.clientConfig"), errs);
        validate_review_versions(self.versions, &format!("{path}.admissionReviewVersions"), errs);
        rules::validate_match_conditions(
            self.conditions.as_deref().unwrap_or_default(),
            &format!("{path}.matchConditions"),
            errs,
        );
    }
}

/// Validates a fully qualified name: at least three dot-separated segments.
fn validate_fully_qualified_name(name: &str, path: &str, errs: &mut FieldErrors) {
    if name.is_empty() {
        return errs.required(path, "");
    }
    text::subdomain(name, path, errs);
    if name.split('.').count() < 3 {
        errs.invalid(path, name, "should be a domain with at least three segments separated by dots");
    }
}

fn validate_review_versions(versions: &[String], path: &str, errs: &mut FieldErrors) {
    let known = VERSIONS.join(", ");
    if versions.is_empty() {
        return errs.required(path, format!("must specify one of {known}"));
    }
    let mut seen = HashSet::new();
    for (index, version) in versions.iter().enumerate() {
        let path = format!("{path}[{index}]");
        if !seen.insert(version) {
            errs.invalid(&path, version, "duplicate version");
        }
        text::report(rfc_1035_problems(version), version, &path, errs);
    }
    if !versions.iter().any(|version| VERSIONS.contains(&version.as_str())) {
        text::invalid_value(&versions, &format!("must include at least one of {known}"), path, errs);
    }
}
