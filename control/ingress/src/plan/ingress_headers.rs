//! The headers that an Ingress takes from ConfigMaps.

use std::sync::Arc;

use corten_routes::Route;

use super::{Planner, Problems, problem};
use crate::annotations::{header_name, header_template, header_value};
use crate::object::Object;
use crate::secret::config_map_key;
use crate::size::encoded_length;

type Headers = Vec<(String, String)>;

/// Adds them to its route, and returns their size. The authentication service may base its decision on its headers,
/// so the route is invalid without those.
pub(super) fn add(
    planner: &mut Planner<'_>,
    object: &Object,
    route: &mut Arc<Route>,
    warnings: &mut Problems,
) -> Result<usize, String> {
    let mut bytes = 0;
    if let Some(name) = &object.options().auth_headers
        && let Some(forward) = &mut Arc::make_mut(route).access.forward
    {
        let headers = read(planner, object, name, header_template)?;
        bytes += encoded_length(&headers);
        forward.request_templates.extend(headers);
    }
    match object.options().response_headers.as_ref().map(|name| read(planner, object, name, header_value)) {
        Some(Ok(headers)) => {
            bytes += encoded_length(&headers);
            Arc::make_mut(route).response_headers.set.extend(headers);
        }
        Some(Err(why)) => drop(warnings.insert(problem("AnnotationIgnored", why))),
        None => {}
    }
    Ok(bytes)
}

fn read(
    planner: &mut Planner<'_>,
    object: &Object,
    name: &str,
    parse: fn(&str) -> Result<String, String>,
) -> Result<Headers, String> {
    let header = |(key, value): (&String, &String)| {
        Ok((header_name(key)?, parse(value).map_err(|why| format!("{key}: {why}"))?))
    };
    let found = planner.secret(&config_map_key(object.namespace(), name));
    let headers = found.and_then(|found| found.ok_or("it does not exist")?.entries()?.iter().map(header).collect());
    headers.map_err(|why| format!("cannot use the headers in ConfigMap {}/{name}: {why}", object.namespace()))
}
