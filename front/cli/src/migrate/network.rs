//! Services and Ingresses. Nothing that may be private is made public.

use corten_api::json::{annotation, text};
use corten_api::well_known::INGRESS_CLASS;
use serde_json::{Value, json};

use super::Arguments;
use super::classes::replacement;
use super::notes::ObjectNotes;
use crate::portable::remove;

const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

pub(super) fn service(service: &mut Value, notes: &mut ObjectNotes<'_>) {
    let Some(spec) = service.get_mut("spec") else { return };
    remove(spec, "", &["ipFamilies"]);
    // Clients connect to the node ports of the type NodePort, so those stay.
    if spec["type"] == "LoadBalancer" {
        let ports = spec.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten();
        ports.for_each(|port| remove(port, "", &["nodePort"]));
        remove(spec, "", &["healthCheckNodePort", "loadBalancerIP"]);
        notes.decide(
            "The load balancer gets a new address. Update the DNS records and the firewalls that have the old one.",
        );
    }
    if let Some(class) = spec["loadBalancerClass"].as_str() {
        notes.decide(format!(
            "Nothing serves the loadBalancerClass {class}. Install its controller, or remove it to publish the Service."
        ));
    }
    if spec["externalIPs"].is_array() {
        notes.decide("The externalIPs are those of the old cluster. Replace or remove them.");
    }
}

pub(super) fn ingress(ingress: &mut Value, arguments: &Arguments, notes: &mut ObjectNotes<'_>) {
    let classes = [annotation(ingress, CLASS_ANNOTATION), text(&ingress["spec"]["ingressClassName"])];
    let Some(old) = classes.into_iter().find(|class| !class.is_empty()).map(str::to_owned) else { return };
    // A load balancer of AWS is internal by default.
    let is_private = ["internal", "private", "tailscale"].iter().any(|word| old.contains(word))
        || old == "alb" && annotation(ingress, "alb.ingress.kubernetes.io/scheme") != "internet-facing";
    let new = match replacement(&arguments.ingress_class, Some(&old)) {
        Some(new) => new,
        None if is_private => {
            return notes.decide(format!(
                "The ingress class {old} may be private, so it stays, and nothing serves it. Restrict the access, then \
                 pass --ingress-class {old}={INGRESS_CLASS}."
            ));
        }
        None => replacement(&arguments.ingress_class, None).unwrap_or(INGRESS_CLASS),
    };
    if new != old && ingress["spec"].is_object() {
        remove(ingress, "/metadata/annotations", &[CLASS_ANNOTATION]);
        ingress["spec"]["ingressClassName"] = json!(new);
        notes.changed(format!("Replaced the ingress class {old} by {new}."));
    }
}
