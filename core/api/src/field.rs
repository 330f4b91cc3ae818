//! Field validation errors, with Kubernetes' reasons and wording.
//!
//! Source: k8s.io/apimachinery/pkg/util/validation/field.

use std::fmt;

/// The type and detail of a field error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Problem {
    /// A value is required. The detail may be empty.
    Required(String),
    /// The value is invalid: the formatted value and the detail.
    Invalid(String, String),
    /// The field is invalid; detail only, for values too large to show.
    InvalidOmitValue(String),
    /// The value has the wrong type or format: the formatted value and the detail.
    TypeInvalid(String, String),
    /// The value is unsupported: the formatted value and the supported values.
    NotSupported(String, Vec<String>),
    /// Another entry has this value.
    Duplicate(String),
    /// The value refers to something that does not exist.
    NotFound(String),
    /// The field may not be set here; holds the detail.
    Forbidden(String),
    /// The value exceeds this many bytes.
    TooLong(usize),
    /// The list has too many items: the actual and the maximum count.
    TooMany(usize, usize),
    /// The field could not be validated; holds the detail.
    Internal(String),
}

impl Problem {
    /// The `reason` of a cause in a `Status`.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Required(_) => "FieldValueRequired",
            Self::Invalid(..) | Self::InvalidOmitValue(_) => "FieldValueInvalid",
            Self::TypeInvalid(..) => "FieldValueTypeInvalid",
            Self::NotSupported(..) => "FieldValueNotSupported",
            Self::Duplicate(_) => "FieldValueDuplicate",
            Self::NotFound(_) => "FieldValueNotFound",
            Self::Forbidden(_) => "FieldValueForbidden",
            Self::TooLong(_) => "FieldValueTooLong",
            Self::TooMany(..) => "FieldValueTooMany",
            Self::Internal(_) => "InternalError",
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Required(why) if why.is_empty() => write!(f, "Required value"),
            Self::Required(why) => write!(f, "Required value: {why}"),
            Self::Invalid(value, why) | Self::TypeInvalid(value, why) => write!(f, "Invalid value: {value}: {why}"),
            Self::InvalidOmitValue(why) => write!(f, "Invalid value: {why}"),
            Self::NotSupported(value, supported) => {
                let list: Vec<String> = supported.iter().map(|value| format!("{value:?}")).collect();
                write!(f, "Unsupported value: {value}: supported values: {}", list.join(", "))
            }
            Self::Duplicate(value) => write!(f, "Duplicate value: {value}"),
            Self::NotFound(value) => write!(f, "Not found: {value}"),
            Self::Forbidden(why) => write!(f, "Forbidden: {why}"),
            Self::TooLong(1) => write!(f, "Too long: may not be more than 1 byte"),
            Self::TooLong(max) => write!(f, "Too long: may not be more than {max} bytes"),
            Self::TooMany(actual, 1) => write!(f, "Too many: {actual}: must have at most 1 item"),
            Self::TooMany(actual, max) => write!(f, "Too many: {actual}: must have at most {max} items"),
            Self::Internal(why) => write!(f, "Internal error: {why}"),
        }
    }
}

/// A validation error in one field, such as `spec.containers[0].image`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    /// Path from the object's root.
    pub field: String,
    /// What is wrong.
    pub problem: Problem,
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.problem)
    }
}

/// The validation errors of one object, in the order found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldErrors(pub Vec<FieldError>);

impl FieldErrors {
    /// Adds an error. At the limit it adds one that says so, which remains if a caller discards the others.
    pub fn push(&mut self, field: impl Into<String>, problem: Problem) {
        const LIMIT: usize = 10_000;
        let problem = match self.0.len() {
            ..LIMIT => problem,
            LIMIT => Problem::Forbidden(format!("the object has more than {LIMIT} errors")),
            _ => return,
        };
        self.0.push(FieldError { field: field.into(), problem });
    }

    /// Adds a `Required value` error.
    pub fn required(&mut self, field: impl Into<String>, why: impl Into<String>) {
        self.push(field, Problem::Required(why.into()));
    }

    /// Adds an `Invalid value` error. Strings are quoted, numbers are not.
    pub fn invalid(&mut self, field: impl Into<String>, value: impl fmt::Debug, why: impl Into<String>) {
        self.push(field, Problem::Invalid(format!("{value:?}"), why.into()));
    }

    /// Adds an `Invalid value` error that omits the value.
    pub fn invalid_omit_value(&mut self, field: impl Into<String>, why: impl Into<String>) {
        self.push(field, Problem::InvalidOmitValue(why.into()));
    }

    /// Adds an `Unsupported value` error.
    pub fn not_supported(&mut self, field: impl Into<String>, value: impl fmt::Debug, supported: &[&str]) {
        let supported = supported.iter().map(|&value| value.to_owned()).collect();
        self.push(field, Problem::NotSupported(format!("{value:?}"), supported));
    }

    /// Adds a `Duplicate value` error.
    pub fn duplicate(&mut self, field: impl Into<String>, value: impl fmt::Debug) {
        self.push(field, Problem::Duplicate(format!("{value:?}")));
    }

    /// Adds a `Not found` error.
    pub fn not_found(&mut self, field: impl Into<String>, value: impl fmt::Debug) {
        self.push(field, Problem::NotFound(format!("{value:?}")));
    }

    /// Adds a `Forbidden` error: the field may not be set or changed.
    pub fn forbidden(&mut self, field: impl Into<String>, why: impl Into<String>) {
        self.push(field, Problem::Forbidden(why.into()));
    }

    /// Whether there are no errors.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_upstream() {
        let mut errs = FieldErrors::default();
        errs.required("spec.containers[0].image", "");
        errs.invalid("metadata.name", "A", "must be lower case");
        errs.invalid("spec.replicas", -1, "must be greater than or equal to 0");
        errs.not_supported("spec.restartPolicy", "Sometimes", &["Always", "Never"]);
        let lines: Vec<String> = errs.0.iter().map(ToString::to_string).collect();
        expect_test::expect![[r#"
            spec.containers[0].image: Required value
            metadata.name: Invalid value: "A": must be lower case
            spec.replicas: Invalid value: -1: must be greater than or equal to 0
            spec.restartPolicy: Unsupported value: "Sometimes": supported values: "Always", "Never""#]]
        .assert_eq(&lines.join("\n"));
    }
}
