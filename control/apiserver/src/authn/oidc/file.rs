//! Parses and validates an `AuthenticationConfiguration`.
//!
//! Spec: <https://kubernetes.io/docs/reference/config-api/apiserver-config.v1/>

use std::collections::BTreeSet;
use std::fmt::Display;

use corten_api::{codec, label};
use corten_cel::{Environment, SchemaType, Type};
use corten_oidc::Remote;
use serde_json::Value;

use super::mapping::{Expression, Rule, Source};
use super::{ClaimMapping, OidcConfig, OidcConfigError, PrefixedClaim};
use crate::authn::jwt::ISSUER;

const GROUP: &str = "apiserver.config.k8s.io/";
const KIND: &str = "AuthenticationConfiguration";
const MAX_ISSUERS: usize = 64;
const CLAIMS: &str = "claims";
const USER: &str = "user";

type Result<T> = std::result::Result<T, OidcConfigError>;

impl OidcConfig {
    /// Returns the providers of an `AuthenticationConfiguration` in YAML or JSON.
    pub fn parse_file(content: &[u8]) -> Result<Vec<Self>> {
        let (document, strict) = codec::yaml(content).map_err(|error| OidcConfigError(error.to_string()))?;
        if !strict.is_empty() {
            return Err(OidcConfigError(strict.summary()));
        }
        let root = Field { path: String::new(), value: &document };
        root.get("kind").require(document["kind"] == KIND, format!("must be {KIND}"))?;
        let [version, _, jwt, anonymous] = root.fields(["apiVersion", "kind", "jwt", "anonymous"])?;
        let is_known = matches!(version.required()?.strip_prefix(GROUP), Some("v1" | "v1beta1" | "v1alpha1"));
        version.require(is_known, format!("must be {GROUP}v1 or {GROUP}v1beta1"))?;
        let [enabled, conditions] = anonymous.fields(["enabled", "conditions"])?;
        anonymous.require(
            anonymous.value.is_null() || (*enabled.value == true && conditions.items()?.is_empty()),
            "cannot be restricted, because joining and signing in begin without credentials; remove it",
        )?;
        let entries = jwt.items()?;
        jwt.require(entries.len() <= MAX_ISSUERS, format!("may have at most {MAX_ISSUERS} items"))?;
        for name in ["url", "discoveryURL"] {
            check_unique(entries.iter().map(|entry| entry.get("issuer").get(name)))?;
        }
        entries.iter().map(provider).collect()
    }
}

fn provider(entry: &Field<'_>) -> Result<OidcConfig> {
    let [issuer, claim_rules, mappings, user_rules] =
        entry.fields(["issuer", "claimValidationRules", "claimMappings", "userValidationRules"])?;
    let [url, discovery, ca, audiences, policy, egress] = issuer.fields([
        "url",
        "discoveryURL",
        "certificateAuthority",
        "audiences",
        "audienceMatchPolicy",
        "egressSelectorType",
    ])?;
    egress.require(egress.text()?.is_none(), "is not supported; remove it")?;
    let remote = Remote { url: https_url(&url)?, ca: ca.text()?.map(str::to_owned), address: None };
    remote.validate(&["https"]).map_err(|why| ca.error(why))?;
    url.require(remote.url != ISSUER, "is the issuer of service account tokens")?;
    let discovery_url = discovery.text()?.map(|_| https_url(&discovery)).transpose()?;
    let differs = |other: &String| other.trim_end_matches('/') != remote.url.trim_end_matches('/');
    discovery.require(discovery_url.iter().all(differs), "must differ from url")?;
    let names: Vec<_> =
        audiences.items()?.iter().map(|item| item.required().map(str::to_owned)).collect::<Result<_>>()?;
    audiences.require(!names.is_empty(), "is required")?;
    check_unique(audiences.items()?)?;
    let is_valid = policy.text()?.map_or(names.len() == 1, |policy| policy == "MatchAny");
    policy.require(is_valid, "must be MatchAny; it is optional only with one audience")?;
    Ok(OidcConfig {
        issuer: remote,
        discovery_url,
        audiences: names,
        registration: None,
        algorithms: Vec::new(),
        mapping: mapping(&claim_rules.items()?, &mappings, &user_rules.items()?)?,
    })
}

fn https_url(field: &Field<'_>) -> Result<String> {
    let remote = Remote { url: field.required()?.to_owned(), ..Remote::default() };
    let url = remote.validate(&["https"]).map_err(|why| field.error(why))?;
    let is_plain = url.query().or(url.fragment()).or(url.password()).is_none();
    field.require(is_plain, "must have no query, fragment or password").map(|()| remote.url)
}

fn mapping(claim_rules: &[Field<'_>], mappings: &Field<'_>, user_rules: &[Field<'_>]) -> Result<ClaimMapping> {
    let [username, groups, uid, extra] = mappings.fields(["username", "groups", "uid", "extra"])?;
    let extra = extra.items()?;
    for (list, name) in
        [(claim_rules, "claim"), (claim_rules, "expression"), (user_rules, "expression"), (&extra[..], "key")]
    {
        check_unique(list.iter().map(|item| item.get(name)))?;
    }
    uid.fields(["claim", "expression"])?;
    let mut mapping = ClaimMapping {
        required_claims: Vec::new(),
        claim_rules: Vec::new(),
        username: source(&username, true)?.ok_or_else(|| username.error("needs claim or expression"))?,
        groups: source(&groups, true)?,
        uid: source(&uid, false)?,
        extra: extra.iter().map(extra_mapping).collect::<Result<_>>()?,
        user_rules: user_rules.iter().map(|item| rule(item, USER)).collect::<Result<_>>()?,
    };
    for item in claim_rules {
        let [claim, value, expression, message] = item.fields(["claim", "requiredValue", "expression", "message"])?;
        match (claim.text()?, value.text()?, expression.text()?, message.text()?) {
            (Some(claim), value, None, None) => {
                mapping.required_claims.push((claim.to_owned(), value.unwrap_or_default().to_owned()));
            }
            (None, None, Some(_), _) => mapping.claim_rules.push(rule(item, CLAIMS)?),
            _ => return Err(item.error("needs either claim and requiredValue, or expression and an optional message")),
        }
    }
    user_rules.iter().try_for_each(|item| item.fields(["expression", "message"]).map(drop))?;
    let name = username.get("expression");
    let conditions = claim_rules.iter().chain([&username]).map(|item| item.get("expression"));
    let mut all = conditions.chain(extra.iter().map(|item| item.get("valueExpression")));
    name.require(
        !selects(&name, "email") || all.any(|expression| selects(&expression, "email_verified")),
        "uses claims.email, so add the claim validation rule `claims.?email_verified.orValue(true) == true`",
    )?;
    Ok(mapping)
}

/// Whether an expression has `claims.NAME` or `claims.?NAME`.
fn selects(expression: &Field<'_>, name: &str) -> bool {
    let text = expression.value.as_str().unwrap_or_default();
    let words: Vec<_> =
        text.split(|c: char| !c.is_alphanumeric() && !"_[".contains(c)).filter(|word| !word.is_empty()).collect();
    words.windows(2).any(|pair| pair == [CLAIMS, name])
}

fn source(field: &Field<'_>, needs_prefix: bool) -> Result<Option<Source>> {
    let [claim, prefix, expression] = field.fields(["claim", "prefix", "expression"])?;
    match (claim.text()?, expression.text()?) {
        (Some(_), Some(_)) => Err(field.error("claim and expression are mutually exclusive")),
        (Some(claim), None) => {
            prefix.require(!needs_prefix || !prefix.value.is_null(), r#"is required with claim; write "" for none"#)?;
            let prefix = prefix.text()?.unwrap_or_default().to_owned();
            Ok(Some(Source::Claim(PrefixedClaim { claim: claim.to_owned(), prefix })))
        }
        (None, Some(_)) => {
            prefix.require(prefix.value.is_null(), "cannot be combined with expression")?;
            Ok(Some(Source::Expression(compile(&expression, CLAIMS)?)))
        }
        (None, None) => prefix.require(prefix.text()?.is_none(), "needs claim").map(|()| None),
    }
}

fn extra_mapping(field: &Field<'_>) -> Result<(String, Expression)> {
    let [key, expression] = field.fields(["key", "valueExpression"])?;
    let text = key.required()?;
    let (domain, path) = text.split_once('/').unwrap_or_default();
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "/-._~%!$&'()*+,;=:".contains(c);
    key.require(
        label::subdomain_problems(domain).is_empty() && !path.is_empty() && path.chars().all(is_allowed),
        format!("{text:?} must be a domain and a path in lowercase, such as example.com/team"),
    )?;
    let is_reserved =
        [".k8s.io", ".kubernetes.io", ".corten.dev"].iter().any(|end| format!(".{domain}").ends_with(end));
    key.require(!is_reserved, format!("the domain {domain} is reserved"))?;
    Ok((text.to_owned(), compile(&expression, CLAIMS)?))
}

fn rule(field: &Field<'_>, variable: &'static str) -> Result<Rule> {
    let expression = field.get("expression");
    let condition = compile(&expression, variable)?;
    expression
        .require(*condition.program.output_type() == Type::Bool, "must evaluate to bool, as a comparison does")?;
    Ok(Rule { condition, message: field.get("message").text()?.map(str::to_owned) })
}

fn compile(field: &Field<'_>, variable: &'static str) -> Result<Expression> {
    let user = SchemaType::admission_request().property("userInfo").filter(|_| variable == USER).cloned();
    let environment = Environment::new().variable(variable, &user.unwrap_or_else(SchemaType::dynamic));
    let program = environment.compile(field.required()?).map_err(|error| field.error(error))?;
    Ok(Expression { field: field.path.clone(), variable, program })
}

fn check_unique<'a>(fields: impl IntoIterator<Item = Field<'a>>) -> Result<()> {
    let mut seen = BTreeSet::new();
    fields.into_iter().try_for_each(|field| {
        field.require(field.text()?.is_none_or(|text| seen.insert(text)), format!("{} is a duplicate", field.value))
    })
}

/// A value and its path. As in Go, a missing value, null and an empty one are the same.
struct Field<'a> {
    path: String,
    value: &'a Value,
}

impl<'a> Field<'a> {
    fn get(&self, name: &str) -> Self {
        let separator = if self.path.is_empty() { "" } else { "." };
        Self { path: format!("{}{separator}{name}", self.path), value: &self.value[name] }
    }

    /// Returns the fields of an object that has no others.
    fn fields<const N: usize>(&self, names: [&str; N]) -> Result<[Self; N]> {
        self.require(self.value.is_object() || self.value.is_null(), "must be a mapping")?;
        match self.value.as_object().into_iter().flatten().find(|(name, _)| !names.contains(&name.as_str())) {
            Some((name, _)) => Err(self.get(name).error(format!("unknown field; expected {}", names.join(", ")))),
            None => Ok(names.map(|name| self.get(name))),
        }
    }

    fn items(&self) -> Result<Vec<Self>> {
        self.require(self.value.is_array() || self.value.is_null(), "must be a list")?;
        let items = self.value.as_array().into_iter().flatten().enumerate();
        Ok(items.map(|(index, value)| Self { path: format!("{}[{index}]", self.path), value }).collect())
    }

    fn text(&self) -> Result<Option<&'a str>> {
        match self.value {
            Value::Null | Value::String(_) => Ok(self.value.as_str().filter(|text| !text.is_empty())),
            other => Err(self.error(format!("{:.100} must be a string; put it in quotes", other.to_string()))),
        }
    }

    fn required(&self) -> Result<&'a str> {
        self.text()?.ok_or_else(|| self.error("is required"))
    }

    fn require(&self, is_valid: bool, problem: impl Display) -> Result<()> {
        if is_valid { Ok(()) } else { Err(self.error(problem)) }
    }

    fn error(&self, problem: impl Display) -> OidcConfigError {
        OidcConfigError(format!("{}: {problem}", self.path))
    }
}
