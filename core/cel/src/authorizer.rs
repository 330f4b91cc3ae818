//! The interface through which the `authorizer` library asks the API server for decisions.

/// Answers the checks of the `authorizer` library.
pub trait Authorizer {
    /// Decides whether a principal may perform an action.
    fn authorize(&self, check: &AccessCheck<'_>) -> Decision;
}

/// One call of `check(verb)`.
#[derive(Clone, Copy, Debug)]
pub struct AccessCheck<'a> {
    /// The namespace and name from `authorizer.serviceAccount(...)`, or `None` for the requesting user.
    pub service_account: Option<(&'a str, &'a str)>,
    /// The API verb, or the lowercase HTTP method for a path.
    pub verb: &'a str,
    /// The accessed path or resource.
    pub target: &'a AccessTarget,
}

/// The target of an [`AccessCheck`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessTarget {
    /// A non-resource URL path.
    Path(String),
    /// An API resource.
    Resource(ResourceAttributes),
}

/// The resource of an [`AccessCheck`]. Attributes that are not set are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResourceAttributes {
    /// The API group.
    pub group: String,
    /// The plural resource name.
    pub resource: String,
    /// The subresource.
    pub subresource: String,
    /// The namespace.
    pub namespace: String,
    /// The object's name.
    pub name: String,
    /// The field selector, not parsed.
    pub field_selector: String,
    /// The label selector, not parsed.
    pub label_selector: String,
}

/// An [`Authorizer`]'s answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// The result of `allowed()`.
    pub allowed: bool,
    /// The result of `reason()`.
    pub reason: String,
    /// The result of `error()`, if the check failed.
    pub error: Option<String>,
}
