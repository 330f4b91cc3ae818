//! Copies of the project's files, in place of bind mounts.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};
use serde_json::{Map, json};

use super::mounts::Mounts;
use super::{Service, Translator, names};
use crate::load::Node;
use crate::object::{Kind, Object};

/// The type that such a mount gets in the project.
pub(crate) const TYPE: &str = "files";
/// The path of the file or directory in its volume. A subpath hides the symbolic links of a Secret's volume.
pub(crate) const ROOT: &str = "files";

/// By service and mount path.
pub(crate) type Contents = BTreeMap<(String, String), Content>;

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Content {
    /// Files for a Secret, because they may have credentials.
    Inline(Vec<File>),
    /// The name of an image.
    Image(String),
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct File {
    /// [`ROOT`], or a path below it.
    pub(crate) path: String,
    pub(crate) mode: u32,
    pub(crate) bytes: Vec<u8>,
}

impl Translator<'_> {
    /// Mounts a copy read-only. It is named after its content, so a change rolls out and old pods keep theirs.
    pub(super) fn add_files(&mut self, service: &Service<'_>, entry: &Node, mounts: &mut Mounts) -> anyhow::Result<()> {
        let path = entry.require("target")?;
        let mount = json!({"mountPath": path, "subPath": ROOT, "readOnly": true});
        match &self.target.files[&(service.name.to_owned(), path.to_owned())] {
            Content::Image(name) => {
                mounts.add("image", json!({"reference": name, "pullPolicy": "IfNotPresent"}), mount);
            }
            Content::Inline(files) => {
                let mut data = Map::new();
                let mut items = Vec::new();
                for (index, file) in files.iter().enumerate() {
                    data.insert(index.to_string(), json!(BASE64_STANDARD.encode(&file.bytes)));
                    items.push(json!({"key": index.to_string(), "path": file.path, "mode": file.mode}));
                }
                let body = json!({"data": data});
                let name = self.scope.name(&format!("files-{}", names::hash(body.to_string().as_bytes())));
                if self.reserve(format!("Secret {name}"), "a bind mount", entry)? {
                    let secret = self.object(Kind::Secret, &name, None, BTreeMap::new(), body);
                    self.manifests.shared.push(Object::new(secret)?);
                }
                mounts.add("secret", json!({"secretName": name, "items": items}), mount);
            }
        }
        Ok(())
    }
}
