//! Mutations of type `ApplyConfiguration`: a server-side apply merge without field ownership.

use corten_api::apply::{self, ApplyError, Author, Managers, OneVersion, Operation, ResetFields, Typed};
use corten_api::schema::{ListKind, MapKind, Markers, Schema, Type, TypeRef};
use serde_json::Value;

/// Returns `object` merged with `configuration`.
pub(super) fn merge(
    (schema, root): (&Schema, TypeRef),
    object: &Value,
    mut configuration: Value,
) -> Result<Value, String> {
    let mut atomics = Vec::new();
    find_atomics(schema, root, None, &configuration, "", &mut atomics);
    if !atomics.is_empty() {
        let paths = atomics.join(", ");
        return Err(format!("invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {paths}"));
    }
    let fields = configuration.as_object_mut().ok_or("invalid ApplyConfiguration: not an object")?;
    for field in ["apiVersion", "kind"] {
        fields.insert(field.to_owned(), object[field].clone());
    }
    let author = Author {
        manager: "policy".to_owned(),
        operation: Operation::Apply,
        api_version: object["apiVersion"].as_str().unwrap_or_default().to_owned(),
        subresource: String::new(),
        time: String::new(),
    };
    let typed = Typed { schema, root, versions: &OneVersion };
    // Without earlier managers, an apply only merges.
    match apply::apply(typed, ResetFields::Nothing, Managers::default(), &author, Some(object), &configuration, true) {
        Ok(applied) => Ok(applied.object),
        Err(ApplyError::Invalid(why)) => Err(format!("failed to convert patch object to typed object: {why}")),
        Err(ApplyError::Conflicts(conflicts)) => Err(apply::conflicts(&conflicts).message),
    }
}

/// Collects the paths of atomic values. A merge would replace them, and drop what the policy's author did not list.
fn find_atomics(
    schema: &Schema,
    ty: TypeRef,
    markers: Option<&Markers>,
    value: &Value,
    path: &str,
    found: &mut Vec<String>,
) {
    const MAX_PATHS: usize = 100;
    if found.len() >= MAX_PATHS {
        return;
    }
    let map_kind = markers.map_or(MapKind::Undeclared, |markers| markers.map);
    match (schema.get(ty), value) {
        (Type::List(item), Value::Array(items)) => {
            if !markers.is_some_and(|markers| matches!(markers.list, ListKind::Set | ListKind::Map(_))) {
                return found.push(path.to_owned());
            }
            for (index, value) in items.iter().enumerate() {
                find_atomics(schema, *item, None, value, &format!("{path}[{index}]"), found);
            }
        }
        (Type::Object(_) | Type::Map(_), Value::Object(_)) if map_kind == MapKind::Atomic => {
            found.push(path.to_owned());
        }
        (Type::Object(object), Value::Object(_)) if object.map == MapKind::Atomic && map_kind != MapKind::Granular => {
            found.push(path.to_owned());
        }
        (Type::Object(object), Value::Object(map)) => {
            for (field, value) in map.iter().filter_map(|(name, value)| Some((object.field(name)?, value))) {
                find_atomics(schema, field.ty, Some(field.markers()), value, &format!("{path}.{}", field.name), found);
            }
        }
        (Type::Map(inner), Value::Object(map)) => {
            for (key, value) in map {
                find_atomics(schema, *inner, None, value, &format!("{path}.{key}"), found);
            }
        }
        _ => {}
    }
}
