//! Variable substitution: `$NAME`, `${NAME}` and the modifiers `-`, `+` and `?`, each with an optional colon.

use std::collections::{BTreeMap, BTreeSet};

use super::node::{Location, Node, Value};

pub(crate) type Variables = BTreeMap<String, String>;
/// Pairs of a variable and a key that refers to it: that of a service, or a top-level one.
pub(super) type Uses = BTreeSet<(String, String)>;

const MAX_NESTING: usize = 32;
/// Size limit for a value after substitution.
const MAX_VALUE_BYTES: usize = 1 << 20;

/// Substitutes variables in all string values of a tree. Keys are left as they are.
pub(super) fn tree(node: &mut Node, variables: &Variables, warnings: &mut Vec<String>) -> anyhow::Result<()> {
    if let Value::Text(value) = &mut node.value {
        node.template = (!references(value).is_empty()).then(|| value.as_str().into());
        *value = text(value, &node.location, &|name| variables.get(name).cloned(), warnings)?;
    }
    node.children_mut().into_iter().try_for_each(|child| tree(child, variables, warnings))
}

/// Returns the variables that a string refers to.
pub(super) fn references(mut template: &str) -> Vec<&str> {
    let mut names = Vec::new();
    while let Some((_, after)) = template.split_once('$') {
        let (name, tail) = split_name(after.strip_prefix('{').unwrap_or(after));
        names.extend(Some(name).filter(|name| !name.is_empty()));
        template = after.strip_prefix('$').unwrap_or(tail);
    }
    names
}

/// Records the references of a document that has been interpolated, but not yet normalized.
pub(super) fn add_uses(document: &Node, uses: &mut Uses) {
    let services = document.entries("services").into_iter().flat_map(|(_, service)| service.entries(""));
    let sections = document.entries("").into_iter().filter(|(key, _)| *key != "services" && !key.starts_with("x-"));
    for (key, node) in services.chain(sections) {
        uses.extend(node.references().into_iter().map(|name| (name.to_owned(), key.to_owned())));
    }
}

impl Node {
    /// Returns the variables from which the values of this tree were interpolated.
    pub(crate) fn references(&self) -> Vec<&str> {
        let children = self.items("").iter().chain(self.entries("").into_iter().map(|(_, child)| child));
        self.template
            .iter()
            .flat_map(|template| references(template))
            .chain(children.flat_map(Self::references))
            .collect()
    }

    /// Keeps the present values of the strings that refer to one of these variables.
    pub(super) fn fix(&mut self, variables: &Variables) {
        self.template.take_if(|template| references(template).iter().any(|name| variables.contains_key(*name)));
        self.children_mut().into_iter().for_each(|child| child.fix(variables));
    }
}

pub(super) fn text(
    template: &str,
    location: &Location,
    look_up: &dyn Fn(&str) -> Option<String>,
    warnings: &mut Vec<String>,
) -> anyhow::Result<String> {
    Expander { location, look_up, warnings }.expand(template, 0)
}

struct Expander<'a> {
    location: &'a Location,
    look_up: &'a dyn Fn(&str) -> Option<String>,
    warnings: &'a mut Vec<String>,
}

impl Expander<'_> {
    fn expand(&mut self, mut template: &str, depth: usize) -> anyhow::Result<String> {
        let mut result = String::new();
        while let Some((before, after)) = template.split_once('$') {
            result += before;
            let (name, tail) = split_name(after);
            template = if let Some(body) = after.strip_prefix('{') {
                let end = closing_brace(body).filter(|_| depth < MAX_NESTING).ok_or_else(|| self.invalid(body))?;
                result += &self.braced(&body[..end], depth)?;
                &body[end + 1..]
            } else if name.is_empty() {
                result.push('$');
                after.strip_prefix('$').unwrap_or(after)
            } else {
                result += &self.value(name)?;
                tail
            };
            if result.len() > MAX_VALUE_BYTES {
                return Err(self.location.error("the value is larger than 1 MiB after substitution"));
            }
        }
        Ok(result + template)
    }

    fn braced(&mut self, body: &str, depth: usize) -> anyhow::Result<String> {
        let (name, modifier) = split_name(body);
        if !name.is_empty() && modifier.is_empty() {
            return self.value(name);
        }
        let value = self.variable(name)?.filter(|value| !(value.is_empty() && modifier.starts_with(':')));
        let modifier = modifier.strip_prefix(':').unwrap_or(modifier);
        match (modifier.split_at_checked(1).filter(|_| !name.is_empty()), value) {
            (Some(("-" | "?", _)), Some(value)) => Ok(value),
            (Some(("-", word)), None) | (Some(("+", word)), Some(_)) => self.expand(word, depth + 1),
            (Some(("+", _)), None) => Ok(String::new()),
            (Some(("?", word)), None) => {
                let reason = self.expand(word, depth + 1)?;
                let separator = if reason.is_empty() { "" } else { ": " };
                Err(self.location.error(format!("required variable {name} is missing a value{separator}{reason}")))
            }
            _ => Err(self.invalid(&format!("{body}}}"))),
        }
    }

    fn variable(&self, name: &str) -> anyhow::Result<Option<String>> {
        let value = (self.look_up)(name);
        self.location.charge(value.as_ref().map_or(0, String::len))?;
        Ok(value)
    }

    fn value(&mut self, name: &str) -> anyhow::Result<String> {
        let value = self.variable(name)?;
        if value.is_none() {
            let warning = self.location.describe(format!("variable {name} is not set; using an empty string"));
            self.location.charge(warning.len())?;
            self.warnings.push(warning);
        }
        Ok(value.unwrap_or_default())
    }

    fn invalid(&self, body: &str) -> anyhow::Error {
        let body: String = body.chars().take(60).collect();
        self.location.error(format!("invalid interpolation format `${{{body}`: write a literal $ as $$"))
    }
}

fn split_name(text: &str) -> (&str, &str) {
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return ("", text);
    }
    text.split_at(text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len()))
}

/// Finds the brace that balances an opening one, or else the last one.
fn closing_brace(body: &str) -> Option<usize> {
    let mut open = 1;
    let balanced = body.bytes().position(|byte| {
        open += i32::from(byte == b'{') - i32::from(byte == b'}');
        open == 0
    });
    balanced.or_else(|| body.rfind('}'))
}
