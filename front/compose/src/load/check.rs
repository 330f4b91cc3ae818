//! Loads a Compose file from memory, for fuzzing.

use std::path::Path;

use super::budget::Budget;
use super::node::Source;
use super::{Variables, files, validate, yaml};

/// Parses, interpolates, merges and validates a file. One that would read other files is refused.
pub fn check_file(text: &str) -> anyhow::Result<()> {
    let source = Source::read("compose.yaml", text.as_bytes(), &Budget::default())?;
    for document in yaml::parse(&source)? {
        let services = document.entries("services");
        let extends_file = services
            .iter()
            .any(|(_, service)| service.child("extends").is_some_and(|base| base.child("file").is_some()));
        anyhow::ensure!(document.child("include").is_none() && !extends_file, "it refers to other files");
    }
    let variables = Variables::from([("SET".to_owned(), "x".to_owned())]);
    let root = files::Loader::default().project(&[source], Path::new("/project"), &variables)?;
    validate::support(&root, &mut Vec::new())
}
