//! Kubernetes' authorizer library, as in `authorizer.group('').resource('pods').check('create').allowed()`.

use std::rc::Rc;

use corten_api::label;

use super::Param::{self, Bool, Str};
use super::{Function, Overload, function, method};
use crate::authorizer::{AccessCheck, AccessTarget, Authorizer, Decision, ResourceAttributes};
use crate::cost::Cost;
use crate::types::Opaque;
use crate::value::{Access, Fault, Meter, Outcome, Value};

pub(super) static FUNCTIONS: &[Function] = &[
    function("serviceAccount", &[method(&[AUTHORIZER, Str, Str], AUTHORIZER)], service_account),
    function("path", &[method(&[AUTHORIZER, Str], PATH_CHECK)], |args, meter| {
        let (mut access, path) = next(args, Opaque::Authorizer, Opaque::PathCheck)?;
        access.target = AccessTarget::Path(non_empty("path", path)?.to_owned());
        access.into_value(meter)
    }),
    function("group", &[method(&[AUTHORIZER, Str], GROUP_CHECK)], |args, meter| {
        set(next(args, Opaque::Authorizer, Opaque::GroupCheck)?, |resource| &mut resource.group, meter)
    }),
    function("resource", &[method(&[GROUP_CHECK, Str], RESOURCE_CHECK)], |args, meter| {
        let (access, resource) = next(args, Opaque::GroupCheck, Opaque::ResourceCheck)?;
        set((access, non_empty("resource", resource)?), |resource| &mut resource.resource, meter)
    }),
    function("subresource", ATTRIBUTE, |args, meter| refine(args, |resource| &mut resource.subresource, meter)),
    function("namespace", ATTRIBUTE, |args, meter| refine(args, |resource| &mut resource.namespace, meter)),
    function("name", ATTRIBUTE, |args, meter| refine(args, |resource| &mut resource.name, meter)),
    function("fieldSelector", SELECTOR, |args, meter| refine(args, |resource| &mut resource.field_selector, meter)),
    function("labelSelector", SELECTOR, |args, meter| refine(args, |resource| &mut resource.label_selector, meter)),
    function(
        "check",
        &[
            method(&[PATH_CHECK, Str], DECISION).costs(Cost::Authorize),
            method(&[RESOURCE_CHECK, Str], DECISION).costs(Cost::Authorize),
        ],
        check,
    ),
    function("allowed", &[method(&[DECISION], Bool)], |args, _| Ok(Value::Bool(decision(args)?.allowed))),
    function("errored", &[method(&[DECISION], Bool)], |args, _| Ok(Value::Bool(decision(args)?.error.is_some()))),
    function("reason", &[method(&[DECISION], Str)], |args, meter| meter.string(&decision(args)?.reason)),
    function("error", &[method(&[DECISION], Str)], |args, meter| {
        meter.string(decision(args)?.error.as_deref().unwrap_or_default())
    }),
];

const AUTHORIZER: Param = Param::Opaque(Opaque::Authorizer);
const PATH_CHECK: Param = Param::Opaque(Opaque::PathCheck);
const GROUP_CHECK: Param = Param::Opaque(Opaque::GroupCheck);
const RESOURCE_CHECK: Param = Param::Opaque(Opaque::ResourceCheck);
const DECISION: Param = Param::Opaque(Opaque::Decision);
const ATTRIBUTE: &[Overload] = &[method(&[RESOURCE_CHECK, Str], RESOURCE_CHECK)];
const SELECTOR: &[Overload] = &[method(&[RESOURCE_CHECK, Str], RESOURCE_CHECK).costs(Cost::Selector)];

type Attribute = fn(&mut ResourceAttributes) -> &mut String;

impl<'a> Access<'a> {
    /// Creates `authorizer`, or `authorizer.requestResource` if a resource is given.
    pub(crate) fn start(
        authorizer: &'a dyn Authorizer,
        resource: Option<&ResourceAttributes>,
        meter: &mut Meter,
    ) -> Outcome<'a> {
        let stage = if resource.is_some() { Opaque::ResourceCheck } else { Opaque::Authorizer };
        let target = AccessTarget::Resource(resource.cloned().unwrap_or_default());
        Self { stage, authorizer, service_account: None, target }.into_value(meter)
    }

    fn into_value(self, meter: &mut Meter) -> Outcome<'a> {
        let text_bytes = match &self.target {
            AccessTarget::Path(path) => path.len(),
            AccessTarget::Resource(target) => {
                let ResourceAttributes {
                    group,
                    resource,
                    subresource,
                    namespace,
                    name,
                    field_selector,
                    label_selector,
                } = target;
                [group, resource, subresource, namespace, name, field_selector, label_selector]
                    .map(String::len)
                    .iter()
                    .sum()
            }
        };
        meter.allocate(2 * size_of::<Self>() + text_bytes)?;
        Ok(Value::Access(Rc::new(self)))
    }
}

/// Returns a copy of the receiver in its next stage, and the first argument.
fn next<'v, 'a>(args: &'v [Value<'a>], from: Opaque, to: Opaque) -> Result<(Access<'a>, &'v str), Fault> {
    match args {
        [Value::Access(access), Value::String(text), ..] if access.stage == from => {
            Ok((Access { stage: to, ..(**access).clone() }, text))
        }
        _ => Err(Fault::NoOverload),
    }
}

fn set<'a>((mut access, text): (Access<'a>, &str), attribute: Attribute, meter: &mut Meter) -> Outcome<'a> {
    if let AccessTarget::Resource(resource) = &mut access.target {
        text.clone_into(attribute(resource));
    }
    access.into_value(meter)
}

fn refine<'a>(args: &[Value<'a>], attribute: Attribute, meter: &mut Meter) -> Outcome<'a> {
    set(next(args, Opaque::ResourceCheck, Opaque::ResourceCheck)?, attribute, meter)
}

fn non_empty<'t>(what: &str, text: &'t str) -> Result<&'t str, String> {
    if text.trim().is_empty() { Err(format!("{what} must not be empty")) } else { Ok(text) }
}

fn service_account<'a>(args: &[Value<'a>], meter: &mut Meter) -> Outcome<'a> {
    let (mut access, namespace) = next(args, Opaque::Authorizer, Opaque::Authorizer)?;
    let Value::String(name) = &args[2] else { return Err(Fault::NoOverload) };
    if !label::subdomain_problems(name).is_empty() {
        return Err("Invalid service account name".into());
    }
    if !super::named_formats::dns_1123_label(namespace).is_empty() {
        return Err("Invalid service account namespace".into());
    }
    access.service_account = Some((namespace.to_owned(), (**name).to_owned()));
    access.into_value(meter)
}

fn check<'a>(args: &[Value<'a>], _: &mut Meter) -> Outcome<'a> {
    let [Value::Access(access), Value::String(verb)] = args else { return Err(Fault::NoOverload) };
    if !matches!(access.stage, Opaque::PathCheck | Opaque::ResourceCheck) {
        return Err(Fault::NoOverload);
    }
    let service_account = access.service_account.as_ref().map(|(namespace, name)| (namespace.as_str(), name.as_str()));
    let check = AccessCheck { service_account, verb, target: &access.target };
    Ok(Value::Decision(Rc::new(access.authorizer.authorize(&check))))
}

fn decision<'v>(args: &'v [Value<'_>]) -> Result<&'v Decision, Fault> {
    if let [Value::Decision(decision)] = args { Ok(decision) } else { Err(Fault::NoOverload) }
}
