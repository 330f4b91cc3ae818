//! Keeps an Ingress closed that was private, or behind a firewall or a sign-in, at another provider.

use corten_client::Key;
use corten_routes::Access;

use super::{Planner, Problem, ingress_classes, problem};
use crate::object::{Fields, Object};

/// Fails if the Ingress or one of its Services asks for such a restriction, unless the Ingress has access control that
/// the proxy enforces. One that an earlier release has served only gets a warning, so that it survives an upgrade.
pub(super) fn check(planner: &mut Planner<'_>, ingress: &Object, access: &Access) -> Result<Option<Problem>, String> {
    let has_allowlist = !access.allow.is_empty() && access.allow.iter().all(|range| range.prefix_len() > 0);
    // A canary has the access control of its primary.
    if has_allowlist || access.user_checks() > 0 || ingress.options().canary.is_some() {
        return Ok(None);
    }
    let own = ingress.options().restriction.clone().map(|key| (key, ingress.metadata.creation_timestamp));
    let paths = ingress.spec.list("rules").iter().flat_map(|rule| rule["http"].list("paths"));
    let mut backends = paths.map(|path| &path["backend"]).chain(ingress.spec.get("defaultBackend"));
    let found = own.or_else(|| {
        backends.find_map(|backend| {
            let name = backend.get("service")?.text("name");
            let (key, created) = planner.service(&Key::new(ingress.namespace(), name))?.restriction.as_ref()?;
            Some((format!("{key} of Service {name}"), ingress.metadata.creation_timestamp.max(*created)))
        })
    });
    let Some((annotation, created)) = found else { return Ok(None) };
    let message = format!(
        "{annotation} is not supported and may restrict access; give the Ingress authentication or \
         ingress.corten.dev/allowlist-source-range, or remove the annotation to admit everyone"
    );
    if created < planner.inputs.started && ingress_classes::has_own_status(ingress) {
        return Ok(Some(problem("RestrictionNotEnforced", message)));
    }
    Err(message)
}
