//! Evaluates the macros that bind variables.

use std::collections::BTreeMap;

use super::interpreter::Interpreter;
use crate::cost::{MacroCost, sort_cost};
use crate::library;
use crate::syntax::MacroKind;
use crate::tree::Macro;
use crate::value::{Fault, Key, List, Map, Outcome, Value, to_text};

/// Processes the element that the macro's variables are bound to, given its index or key. `true` ends the loop.
type Visit<'v, 'b, 'a> = dyn FnMut(&mut Interpreter<'b, 'a>, &Value<'a>) -> Result<bool, Fault> + 'v;

impl<'b, 'a> Interpreter<'b, 'a> {
    pub(super) fn binding_macro(&mut self, inner: &'a Macro) -> Outcome<'a> {
        let range = self.eval(&inner.range)?;
        self.meter.charge(MacroCost::of(inner.kind).once)?;
        let outer_count = self.locals.len();
        let outcome = match inner.kind {
            MacroKind::All | MacroKind::Exists => self.quantify(inner, &range),
            MacroKind::ExistsOne => self.exists_one(inner, &range),
            MacroKind::TransformList | MacroKind::SortBy => self.transform_list(inner, &range),
            MacroKind::TransformMap | MacroKind::TransformMapEntry => self.transform_map(inner, &range),
            MacroKind::OptMap | MacroKind::OptFlatMap => self.transform_optional(inner, &range),
        };
        self.locals.truncate(outer_count);
        outcome
    }

    fn quantify(&mut self, inner: &'a Macro, range: &Value<'a>) -> Outcome<'a> {
        let any = inner.kind == MacroKind::Exists;
        let mut undecided = Ok(Value::Bool(!any));
        let decided = self.for_each(inner, range, &mut |this, _| this.decides(&inner.body, any, &mut undecided))?;
        if decided { Ok(Value::Bool(any)) } else { undecided }
    }

    fn exists_one(&mut self, inner: &'a Macro, range: &Value<'a>) -> Outcome<'a> {
        let mut count = 0;
        self.for_each(inner, range, &mut |_, _| {
            count += 1;
            Ok(false)
        })?;
        Ok(Value::Bool(count == 1))
    }

    fn transform_list(&mut self, inner: &'a Macro, range: &Value<'a>) -> Outcome<'a> {
        let mut results = Vec::new();
        self.for_each(inner, range, &mut |this, _| {
            this.meter.allocate_values(1)?;
            results.push(this.eval(&inner.body)?);
            Ok(false)
        })?;
        if inner.kind == MacroKind::SortBy {
            self.sort_by(range, &results)
        } else {
            List::build(results, &mut self.meter)
        }
    }

    fn sort_by(&mut self, range: &Value<'a>, keys: &[Value<'a>]) -> Outcome<'a> {
        let Value::List(list) = range else { return Err(Fault::NoOverload) };
        self.meter.charge(sort_cost(keys.len(), keys.first()))?;
        library::sort_by_keys(list, keys, &mut self.meter)
    }

    fn transform_map(&mut self, inner: &'a Macro, range: &Value<'a>) -> Outcome<'a> {
        let mut entries = BTreeMap::new();
        self.for_each(inner, range, &mut |this, key| {
            match this.eval(&inner.body)? {
                value if inner.kind == MacroKind::TransformMap => this.insert(&mut entries, key, value),
                Value::Map(map) => this.insert_all(&mut entries, &map),
                _ => Err(Fault::NoOverload),
            }
            .map(|()| false)
        })?;
        Map::build(entries, None, &mut self.meter)
    }

    fn insert_all(&mut self, entries: &mut BTreeMap<Key<'a>, Value<'a>>, map: &Map<'a>) -> Result<(), Fault> {
        map.keys().try_for_each(|key| map.at(&key, &mut self.meter).and_then(|value| self.insert(entries, &key, value)))
    }

    fn insert(
        &mut self,
        entries: &mut BTreeMap<Key<'a>, Value<'a>>,
        key: &Value<'a>,
        value: Value<'a>,
    ) -> Result<(), Fault> {
        match entries.insert(self.key(key)?, value) {
            None => Ok(()),
            Some(_) => Err(format!("insert failed: key {} already exists", to_text(key)?).into()),
        }
    }

    fn transform_optional(&mut self, inner: &'a Macro, range: &Value<'a>) -> Outcome<'a> {
        let Value::Optional(value) = range else { return Err(Fault::NoOverload) };
        let Some(value) = value else { return Ok(Value::Optional(None)) };
        self.locals.push((**value).clone());
        let result = self.eval(&inner.body)?;
        if inner.kind == MacroKind::OptMap { Value::optional(Some(result), &mut self.meter) } else { Ok(result) }
    }

    /// Visits each element that passes the filter, and returns whether a visit ended the loop.
    fn for_each(&mut self, inner: &'a Macro, range: &Value<'a>, visit: &mut Visit<'_, 'b, 'a>) -> Result<bool, Fault> {
        let keys = match range {
            Value::List(list) => Box::new((0..list.len()).map(Value::count)),
            Value::Map(map) => map.keys(),
            _ => return Err(format!("got '{}', expected iterable type", range.type_name()).into()),
        };
        let outer_count = self.locals.len();
        for (index, key) in keys.enumerate() {
            self.locals.truncate(outer_count);
            if self.enter(inner, range, index, &key)? && visit(self, &key)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Binds the variables to an element, and returns whether it passes the filter, or the test of `exists_one`.
    fn enter(&mut self, inner: &'a Macro, range: &Value<'a>, index: usize, key: &Value<'a>) -> Result<bool, Fault> {
        self.bind(inner, range, index, key)?;
        let filter = if inner.kind == MacroKind::ExistsOne { Some(&inner.body) } else { inner.filter.as_ref() };
        let passes = filter.map_or(Ok(true), |filter| self.condition(filter))?;
        self.meter.charge(if passes { MacroCost::of(inner.kind).per_element } else { 1 })?;
        Ok(passes)
    }

    fn bind(&mut self, inner: &Macro, range: &Value<'a>, index: usize, key: &Value<'a>) -> Result<(), Fault> {
        if inner.two_variables {
            self.locals.push(key.clone());
        }
        self.locals.push(match range {
            Value::List(list) => list.at(index, &mut self.meter)?,
            Value::Map(map) if inner.two_variables => map.at(key, &mut self.meter)?,
            _ => key.clone(),
        });
        Ok(())
    }
}
