//! Maps verified claims to a user. Pure.

use corten_cel::{Bindings, Budget, Program};
use corten_oidc::Claims;
use serde_json::{Value, json};

use crate::authn::CREDENTIAL_ID_KEY;
use crate::identity::{AUTHENTICATED, Identity};

/// A claim, and the text to put before its values.
#[derive(Clone, Debug)]
pub struct PrefixedClaim {
    /// The claim's name.
    pub claim: String,
    /// The prefix, which may be empty.
    pub prefix: String,
}

/// The rules that turn an issuer's claims into a user.
#[derive(Clone, Debug)]
pub struct ClaimMapping {
    pub(super) required_claims: Vec<(String, String)>,
    pub(super) claim_rules: Vec<Rule>,
    pub(super) username: Source,
    pub(super) groups: Option<Source>,
    pub(super) uid: Option<Source>,
    pub(super) extra: Vec<(String, Expression)>,
    pub(super) user_rules: Vec<Rule>,
}

/// The source of an attribute of the user.
#[derive(Clone, Debug)]
pub(super) enum Source {
    Claim(PrefixedClaim),
    Expression(Expression),
}

/// Messages name an expression by its field, because anyone can get a genuine token from a public issuer.
#[derive(Clone, Debug)]
pub(super) struct Expression {
    pub(super) field: String,
    pub(super) variable: &'static str,
    pub(super) program: Program,
}

#[derive(Clone, Debug)]
pub(super) struct Rule {
    pub(super) condition: Expression,
    pub(super) message: Option<String>,
}

impl ClaimMapping {
    /// Creates a mapping without expressions. `required_claims` must be these strings.
    #[must_use]
    pub fn new(username: PrefixedClaim, groups: Option<PrefixedClaim>, required_claims: Vec<(String, String)>) -> Self {
        Self {
            required_claims,
            claim_rules: Vec::new(),
            username: Source::Claim(username),
            groups: groups.map(Source::Claim),
            uid: None,
            extra: Vec::new(),
            user_rules: Vec::new(),
        }
    }

    /// Returns the user, or the reason for the refusal.
    pub(super) fn identity(&self, claims: &Claims) -> Result<Identity, String> {
        let input =
            if self.has_claim_expressions() { with_doubles(Value::Object(claims.0.clone())) } else { Value::Null };
        self.check_claims(claims)?;
        self.claim_rules.iter().try_for_each(|rule| rule.check(&input))?;
        let mut user = Identity { name: self.username.text(claims, &input, false)?, ..Identity::default() };
        if let Some(groups) = &self.groups {
            user.groups = groups.texts(claims, &input)?;
        }
        if let Some(uid) = &self.uid {
            user.uid = uid.text(claims, &input, true)?;
        }
        for (key, expression) in &self.extra {
            user.extra.insert(key.clone(), expression.texts(&input)?);
        }
        user.extra.retain(|_, values| !values.is_empty());
        let id = claims.text("jti").filter(|id| !id.is_empty());
        user.extra.extend(id.map(|id| (CREDENTIAL_ID_KEY.to_owned(), vec![format!("JTI={id}")])));
        if !self.user_rules.is_empty() {
            let input = json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
            self.user_rules.iter().try_for_each(|rule| rule.check(&input))?;
        }
        if !user.is_in(AUTHENTICATED) {
            user.groups.push(AUTHENTICATED.to_owned());
        }
        Ok(user)
    }

    /// Whether the user may depend on a claim.
    pub(super) fn uses(&self, name: &str) -> bool {
        let required = self.required_claims.iter().map(|(claim, _)| claim.as_str());
        let mut used = self.sources().filter_map(Source::claim).chain(required);
        self.has_claim_expressions() || used.any(|claim| claim == name || claim.split('.').next() == Some(name))
    }

    fn check_claims(&self, claims: &Claims) -> Result<(), String> {
        if claims.0.get("sub").is_some_and(|subject| !subject.is_string() && !subject.is_null()) {
            return Err("the token's subject is not a string".to_owned());
        }
        if self.username.claim() == Some("email") && !claims.is_email_trusted() {
            let remedy = "make the provider verify addresses, or take the user name from another claim";
            return Err(format!("the provider marks the token's email address as not verified; {remedy}"));
        }
        match self.required_claims.iter().find(|(name, value)| claims.0.get(name).and_then(string) != Some(value)) {
            Some((name, _)) => Err(format!("the token's claim {name:?} does not have the required value")),
            None => Ok(()),
        }
    }

    fn sources(&self) -> impl Iterator<Item = &Source> {
        [&self.username].into_iter().chain(&self.groups).chain(&self.uid)
    }

    fn has_claim_expressions(&self) -> bool {
        !self.claim_rules.is_empty() || !self.extra.is_empty() || self.sources().any(|source| source.claim().is_none())
    }
}

impl Source {
    fn claim(&self) -> Option<&str> {
        if let Self::Claim(source) = self { Some(&source.claim) } else { None }
    }

    fn text(&self, claims: &Claims, input: &Value, may_be_empty: bool) -> Result<String, String> {
        let is_valid = |text: &&str| may_be_empty || !text.is_empty();
        match self {
            Self::Claim(PrefixedClaim { claim, prefix }) => {
                let text = claims.0.get(claim).and_then(string).filter(is_valid).map(|text| format!("{prefix}{text}"));
                text.ok_or_else(|| format!("the token has no claim {claim:?}"))
            }
            Self::Expression(expression) => {
                let text = expression.evaluate(input)?.as_str().filter(is_valid).map(str::to_owned);
                text.ok_or_else(|| format!("the result of {} is empty or not a string", expression.field))
            }
        }
    }

    fn texts(&self, claims: &Claims, input: &Value) -> Result<Vec<String>, String> {
        match self {
            Self::Claim(PrefixedClaim { claim, prefix }) => {
                let values = claims.values(claim);
                if matches!(values, [Value::Null]) {
                    return Ok(Vec::new());
                }
                let texts: Option<_> = values.iter().map(|value| Some(format!("{prefix}{}", string(value)?))).collect();
                texts.ok_or_else(|| "the token's groups are not strings".to_owned())
            }
            Self::Expression(expression) => expression.texts(input),
        }
    }
}

impl Expression {
    fn evaluate(&self, input: &Value) -> Result<Value, String> {
        let bindings = Bindings::new().json(self.variable, input);
        let output = self.program.evaluate(&bindings, &mut Budget::default()).and_then(|output| output.to_json());
        output.map_err(|error| format!("cannot evaluate {}: {:.200}", self.field, error.to_string()))
    }

    /// Returns the strings of the result that are not empty.
    fn texts(&self, input: &Value) -> Result<Vec<String>, String> {
        let values = match self.evaluate(input)? {
            Value::Null => Vec::new(),
            Value::Array(values) => values,
            value => vec![value],
        };
        let texts = values.iter().map(Value::as_str).filter(|text| *text != Some(""));
        let texts: Option<_> = texts.map(|text| text.map(str::to_owned)).collect();
        texts.ok_or_else(|| format!("the result of {} is neither a string nor a list of strings", self.field))
    }
}

impl Rule {
    fn check(&self, input: &Value) -> Result<(), String> {
        if self.condition.evaluate(input)? == true {
            return Ok(());
        }
        Err(self.message.clone().unwrap_or_else(|| format!("the token does not satisfy {}", self.condition.field)))
    }
}

/// kube-apiserver decodes null as an empty string.
fn string(value: &Value) -> Option<&str> {
    value.as_str().or(value.is_null().then_some(""))
}

/// kube-apiserver decodes every number of a token as a double.
fn with_doubles(value: Value) -> Value {
    match value {
        Value::Number(number) => number.as_f64().into(),
        Value::Array(items) => items.into_iter().map(with_doubles).collect(),
        Value::Object(fields) => fields.into_iter().map(|(name, value)| (name, with_doubles(value))).collect(),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_map_to_a_user() {
        let claim = |claim: &str, prefix: &str| PrefixedClaim { claim: claim.into(), prefix: prefix.into() };
        let mapping =
            ClaimMapping::new(claim("email", ""), Some(claim("groups", "oidc:")), vec![("team".into(), "shop".into())]);
        for (name, value, expected) in [
            ("groups", json!(["a", "b"]), Some("oidc:a oidc:b system:authenticated")),
            ("groups", json!("a"), Some("oidc:a system:authenticated")),
            ("email_verified", json!(true), Some("system:authenticated")),
            ("email_verified", json!(false), None),
            ("email_verified", json!("true"), None),
            ("groups", json!([1]), None),
            ("email", json!(""), None),
            ("team", json!(["shop"]), None),
        ] {
            let mut claims = json!({"email": "user@example.test", "team": "shop"});
            claims[name] = value.clone();
            let user = mapping.identity(&serde_json::from_value(claims).unwrap());
            assert_eq!(user.ok().map(|user| user.groups.join(" ")).as_deref(), expected, "{name}={value}");
        }
    }
}
