//! A typed view of one schema node.

use serde_json::{Map, Value};

/// The keywords of a schema node. Reading them in one pass is much faster than looking each one up, because a node has
/// few of them. Keywords that are absent or of the wrong type have their zero value.
#[derive(Default)]
pub(crate) struct Keywords<'a> {
    pub(crate) ty: &'a str,
    pub(crate) format: &'a str,
    pub(crate) pattern: &'a str,
    pub(crate) default: Option<&'a Value>,
    pub(crate) nullable: bool,
    pub(crate) required: &'a [Value],
    pub(crate) values: &'a [Value],
    pub(crate) bounds: Bounds,
    pub(crate) properties: Option<&'a Map<String, Value>>,
    /// A schema or a boolean.
    pub(crate) additional: Option<&'a Value>,
    pub(crate) items: Option<&'a Value>,
    pub(crate) all_of: &'a [Value],
    pub(crate) any_of: &'a [Value],
    pub(crate) one_of: &'a [Value],
    pub(crate) not: Option<&'a Value>,
    pub(crate) preserve_unknown: Option<bool>,
    pub(crate) embedded: bool,
    pub(crate) int_or_string: bool,
    pub(crate) list_type: Option<&'a str>,
    pub(crate) list_keys: &'a [Value],
    pub(crate) map_type: Option<&'a str>,
    pub(crate) rules: &'a [Value],
}

/// Limits on sizes and numbers.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Bounds {
    pub(crate) length: Range<i64>,
    pub(crate) items: Range<i64>,
    pub(crate) properties: Range<i64>,
    pub(crate) number: Range<f64>,
    pub(crate) exclusive_min: bool,
    pub(crate) exclusive_max: bool,
    pub(crate) multiple_of: Option<f64>,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct Range<T> {
    pub(crate) min: Option<T>,
    pub(crate) max: Option<T>,
}

impl<'a> Keywords<'a> {
    pub(crate) fn of(schema: &'a Value) -> Self {
        let mut all = Self::default();
        for (keyword, value) in schema.as_object().into_iter().flatten() {
            let text = value.as_str().unwrap_or_default();
            let list = value.as_array().map_or(&[][..], Vec::as_slice);
            let is_true = value.as_bool() == Some(true);
            match keyword.as_str() {
                "type" => all.ty = text,
                "format" => all.format = text,
                "pattern" => all.pattern = text,
                "default" => all.default = Some(value).filter(|value| !value.is_null()),
                "nullable" => all.nullable = is_true,
                "required" => all.required = list,
                "enum" => all.values = list,
                "minLength" => all.bounds.length.min = value.as_i64(),
                "maxLength" => all.bounds.length.max = value.as_i64(),
                "minItems" => all.bounds.items.min = value.as_i64(),
                "maxItems" => all.bounds.items.max = value.as_i64(),
                "minProperties" => all.bounds.properties.min = value.as_i64(),
                "maxProperties" => all.bounds.properties.max = value.as_i64(),
                "minimum" => all.bounds.number.min = value.as_f64(),
                "maximum" => all.bounds.number.max = value.as_f64(),
                "exclusiveMinimum" => all.bounds.exclusive_min = is_true,
                "exclusiveMaximum" => all.bounds.exclusive_max = is_true,
                "multipleOf" => all.bounds.multiple_of = value.as_f64(),
                "properties" => all.properties = value.as_object(),
                "additionalProperties" => all.additional = Some(value),
                "items" => all.items = Some(value).filter(|value| value.is_object()),
                "allOf" => all.all_of = list,
                "anyOf" => all.any_of = list,
                "oneOf" => all.one_of = list,
                "not" => all.not = Some(value),
                "x-kubernetes-preserve-unknown-fields" => all.preserve_unknown = value.as_bool(),
                "x-kubernetes-embedded-resource" => all.embedded = is_true,
                "x-kubernetes-int-or-string" => all.int_or_string = is_true,
                "x-kubernetes-list-type" => all.list_type = value.as_str(),
                "x-kubernetes-list-map-keys" => all.list_keys = list,
                "x-kubernetes-map-type" => all.map_type = value.as_str(),
                "x-kubernetes-validations" => all.rules = list,
                _ => {}
            }
        }
        all
    }

    pub(crate) fn each_property(&self) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
        self.properties.into_iter().flatten()
    }

    pub(crate) fn property(&self, name: &str) -> Option<&'a Value> {
        self.properties?.get(name)
    }

    /// Returns `additionalProperties` if it is a schema.
    pub(crate) fn additional_schema(&self) -> Option<&'a Value> {
        self.additional.filter(|value| value.is_object())
    }

    /// Returns the schemas below `allOf`, `anyOf` and `oneOf`, each with its keyword and index.
    pub(crate) fn alternatives(&self) -> impl Iterator<Item = (&'static str, usize, &'a Value)> + use<'a> {
        let lists = [("allOf", self.all_of), ("oneOf", self.one_of), ("anyOf", self.any_of)];
        lists.into_iter().flat_map(|(name, list)| list.iter().enumerate().map(move |(index, item)| (name, index, item)))
    }
}
