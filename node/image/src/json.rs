//! Deserialization of the `null` that Go writes for empty values.

use corten_distribution::Result;
use serde::{Deserialize, Deserializer};

pub(crate) fn nullable<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(input: D) -> Result<T, D::Error> {
    Option::deserialize(input).map(Option::unwrap_or_default)
}
