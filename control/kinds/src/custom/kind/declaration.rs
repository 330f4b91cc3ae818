//! The names, columns and selectable fields of one version, borrowed from its definition.

use corten_api::json::{items, text};
use corten_api::names::Names;
use self_cell::self_cell;

use super::{DefinitionSummary, columns};
use crate::ColumnHead;

struct NameLists<'a> {
    short: Vec<&'a str>,
    categories: Vec<&'a str>,
}

self_cell!(
    struct WithNameLists {
        owner: DefinitionSummary,
        #[covariant]
        dependent: NameLists,
    }
);

/// The declarations that a built-in kind has as constants.
pub(super) struct Declared<'a> {
    pub(super) names: Names<'a>,
    pub(super) columns: Vec<ColumnHead<'a>>,
    pub(super) fields: Vec<&'a str>,
}

self_cell!(
    struct WithDeclared {
        owner: WithNameLists,
        #[covariant]
        dependent: Declared,
    }
);

/// Owns the text of a [`Declared`].
pub(super) struct Declaration(WithDeclared);

impl Declaration {
    pub(super) fn new(summary: DefinitionSummary, version: usize) -> Self {
        let lists = WithNameLists::new(summary, |summary| {
            let list = |field: &str| items(&summary["status"]["acceptedNames"][field]).iter().map(text).collect();
            NameLists { short: list("shortNames"), categories: list("categories") }
        });
        Self(WithDeclared::new(lists, |lists| {
            let (summary, NameLists { short, categories }) = (lists.borrow_owner(), lists.borrow_dependent());
            let (accepted, version) = (&summary["status"]["acceptedNames"], &summary.versions()[version]);
            let names = Names {
                group: summary.group(),
                version: text(&version["name"]),
                kind: text(&accepted["kind"]),
                plural: summary.plural(),
                singular: text(&accepted["singular"]),
                short,
                categories,
            };
            let selectable = items(&version["selectableFields"]).iter();
            let fields = selectable.map(|field| text(&field["jsonPath"]).trim_start_matches('.')).collect();
            Declared { names, columns: columns::heads(version), fields }
        }))
    }

    pub(super) fn get(&self) -> &Declared<'_> {
        self.0.borrow_dependent()
    }
}
