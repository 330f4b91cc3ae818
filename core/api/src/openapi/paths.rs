//! OpenAPI paths of a kind: its objects, its subresources, and the deprecated watch paths.

use serde_json::{Map, Value};

use super::definitions::SpecVersion;
use super::operations::{
    CREATED, DELETE_OPTIONS, DELETED, Gvk, OK, Operation, PATCH, REPLACED, Response, STATUS, WATCH_EVENT, item,
};
use super::parameters::{self, NAME, NAMESPACE, PRETTY, PROXY_PATH, Parameter};
use super::{ServedResource, ServedSubresource, custom};
use crate::names::Scope;

/// Finds the definition of a group, version and kind.
pub(super) type Find<'a> = &'a dyn Fn(Gvk) -> String;

/// Adds the paths of a kind and its subresources.
pub(super) fn add(paths: &mut Map<String, Value>, kind: &ServedResource, form: SpecVersion, find: Find<'_>) {
    let writer = Writer { kind, find, namespaced: kind.scope == Scope::Namespaced };
    let names = kind.names;
    let root = match names.group {
        "" => format!("/api/{}", names.version),
        group => format!("/apis/{group}/{}", names.version),
    };
    let scope = if writer.namespaced { "/namespaces/{namespace}" } else { "" };
    let mut put = |path: String, operations: &[Operation]| {
        if !operations.is_empty() {
            let mut item = item(operations, form);
            if kind.custom.is_some() {
                custom::restrict_media_types(&mut item);
            }
            paths.insert(path, item);
        }
    };
    put(format!("{root}{scope}/{}", names.plural), &writer.collection());
    put(format!("{root}{scope}/{}/{{name}}", names.plural), &writer.object());
    for subresource in &kind.subresources {
        let path = format!("{root}{scope}/{}/{{name}}/{}", names.plural, subresource.name);
        put(path.clone(), &writer.subresource(subresource));
        if subresource.name == "proxy" {
            put(format!("{path}/{{path}}"), &writer.connect_operations(subresource, true));
        }
    }
    if writer.namespaced && writer.has_verb("list") {
        put(format!("{root}/{}", names.plural), &[writer.list(true)]);
    }
    if writer.has_verb("watch") && kind.custom.is_none() {
        put(format!("{root}/watch{scope}/{}", names.plural), &[writer.watch_list(false)]);
        put(format!("{root}/watch{scope}/{}/{{name}}", names.plural), &[writer.watch()]);
        if writer.namespaced {
            put(format!("{root}/watch/{}", names.plural), &[writer.watch_list(true)]);
        }
    }
}

struct Writer<'a> {
    kind: &'a ServedResource<'a>,
    find: Find<'a>,
    namespaced: bool,
}

impl<'a> Writer<'a> {
    fn has_verb(&self, verb: &str) -> bool {
        self.kind.verbs.contains(&verb)
    }

    fn gvk(&self) -> Gvk<'a> {
        let names = self.kind.names;
        (names.group, names.version, names.kind)
    }

    /// Returns the group and version part of an operation ID, such as `AppsV1`.
    fn stem(&self) -> String {
        format!("{}{}", group_word(self.kind.names.group, true), capitalize(self.kind.names.version))
    }

    /// `NamespacedDeployment`.
    fn subject(&self) -> String {
        format!("{}{}", if self.namespaced { "Namespaced" } else { "" }, self.kind.names.kind)
    }

    fn base(&self, method: &'static str, action: &'static str) -> Operation<'a> {
        let mut parameters = Vec::new();
        if self.namespaced {
            parameters.push(NAMESPACE);
        }
        if action != "connect" {
            parameters.push(PRETTY);
        }
        Operation {
            method,
            action,
            id: String::new(),
            tag: format!("{}_{}", group_word(self.kind.names.group, false), self.kind.names.version),
            description: String::new(),
            parameters,
            body: None,
            response: Response::Object((self.find)(self.gvk())),
            codes: OK,
            gvk: Some(self.gvk()),
        }
    }

    fn named(&self, method: &'static str, action: &'static str, parameters: &[Parameter]) -> Operation<'a> {
        let mut operation = self.base(method, action);
        operation.parameters.insert(0, NAME);
        operation.parameters.extend_from_slice(parameters);
        operation
    }

    /// Returns the list operation, within one scope or across all namespaces.
    fn list(&self, all_namespaces: bool) -> Operation<'a> {
        let names = self.kind.names;
        let list = (self.find)((names.group, names.version, self.kind.list_kind));
        let mut operation = self.base("get", "list");
        operation.parameters.extend_from_slice(parameters::LIST);
        operation.response = Response::Object(list);
        operation.description = format!("List objects of kind {}, or watch them.", names.kind);
        operation.id = self.collection_id("list", "", all_namespaces, &mut operation.parameters);
        operation
    }

    /// Returns the ID of a collection operation. With `all_namespaces`, also removes the namespace parameter.
    fn collection_id(&self, verb: &str, suffix: &str, all_namespaces: bool, parameters: &mut Vec<Parameter>) -> String {
        if all_namespaces {
            parameters.retain(|parameter| *parameter != NAMESPACE);
            format!("{verb}{}{}{suffix}ForAllNamespaces", self.stem(), self.kind.names.kind)
        } else {
            format!("{verb}{}{}{suffix}", self.stem(), self.subject())
        }
    }

    fn watch_list(&self, all_namespaces: bool) -> Operation<'a> {
        let mut operation = self.base("get", "watchlist");
        operation.parameters.extend_from_slice(parameters::LIST);
        operation.response = Response::Object(WATCH_EVENT.to_owned());
        operation.description =
            format!("Deprecated: list with the parameter watch. Watch objects of kind {}.", self.kind.names.kind);
        operation.id = self.collection_id("watch", "List", all_namespaces, &mut operation.parameters);
        operation
    }

    fn watch(&self) -> Operation<'a> {
        let mut operation = self.named("get", "watch", parameters::LIST);
        operation.response = Response::Object(WATCH_EVENT.to_owned());
        operation.description = format!(
            "Deprecated: list with the parameter watch and a field selector. Watch an object of kind {}.",
            self.kind.names.kind
        );
        operation.id = format!("watch{}{}", self.stem(), self.subject());
        operation
    }

    fn collection(&self) -> Vec<Operation<'a>> {
        let mut operations = Vec::new();
        let kind = self.kind.names.kind;
        if self.has_verb("list") {
            operations.push(self.list(false));
        }
        if self.has_verb("create") {
            let mut operation = self.base("post", "post");
            operation.parameters.extend_from_slice(parameters::WRITE);
            operations.push(Operation {
                id: format!("create{}{}", self.stem(), self.subject()),
                description: format!("Create an object of kind {kind}."),
                body: Some(((self.find)(self.gvk()), true)),
                codes: CREATED,
                ..operation
            });
        }
        if self.has_verb("deletecollection") {
            let mut operation = self.base("delete", "deletecollection");
            operation.parameters.extend_from_slice(parameters::DELETE_COLLECTION);
            operations.push(Operation {
                id: format!("delete{}Collection{}", self.stem(), self.subject()),
                description: format!("Delete all selected objects of kind {kind}."),
                body: Some((DELETE_OPTIONS.to_owned(), false)),
                response: Response::Object(STATUS.to_owned()),
                ..operation
            });
        }
        operations
    }

    fn object(&self) -> Vec<Operation<'a>> {
        let gvk = self.gvk();
        let mut operations = self.read_write_operations("", gvk, self.kind.verbs);
        if self.has_verb("delete") {
            let response = if self.kind.returns_deleted_object { (self.find)(gvk) } else { STATUS.to_owned() };
            operations.push(Operation {
                id: format!("delete{}{}", self.stem(), self.subject()),
                description: format!("Delete an object of kind {}.", self.kind.names.kind),
                body: Some((DELETE_OPTIONS.to_owned(), false)),
                response: Response::Object(response),
                codes: DELETED,
                ..self.named("delete", "delete", parameters::DELETE)
            });
        }
        operations
    }

    /// Returns the read, replace and patch operations of an object or subresource.
    fn read_write_operations(&self, suffix: &str, gvk: Gvk<'a>, verbs: &[&str]) -> Vec<Operation<'a>> {
        let kind = self.kind.names.kind;
        let definition = (self.find)(gvk);
        let of =
            if suffix.is_empty() { String::new() } else { format!("{} of an object of kind ", suffix.to_lowercase()) };
        let what = if suffix.is_empty() { format!("an object of kind {kind}") } else { format!("the {of}{kind}") };
        let id = |verb: &str| format!("{verb}{}{}{suffix}", self.stem(), self.subject());
        let mut operations = Vec::new();
        if verbs.contains(&"get") {
            operations.push(Operation {
                id: id("read"),
                description: format!("Read {what}."),
                ..self.named("get", "get", &[])
            });
        }
        if verbs.contains(&"update") {
            operations.push(Operation {
                id: id("replace"),
                description: format!("Replace {what}."),
                body: Some((definition.clone(), true)),
                codes: REPLACED,
                ..self.named("put", "put", parameters::WRITE)
            });
        }
        if verbs.contains(&"patch") {
            operations.push(Operation {
                id: id("patch"),
                description: format!("Partially update {what}."),
                body: Some((PATCH.to_owned(), true)),
                codes: REPLACED,
                ..self.named("patch", "patch", parameters::PATCH)
            });
        }
        for operation in &mut operations {
            operation.response = Response::Object(definition.clone());
            operation.gvk = Some(gvk);
        }
        operations
    }

    fn subresource(&self, subresource: &ServedSubresource<'a>) -> Vec<Operation<'a>> {
        let suffix = capitalize(subresource.name);
        match subresource.name {
            "attach" | "exec" | "portforward" | "proxy" => self.connect_operations(subresource, false),
            "log" => vec![Operation {
                id: format!("read{}{}{suffix}", self.stem(), self.subject()),
                description: format!("Read the log of an object of kind {}.", self.kind.names.kind),
                response: Response::Text,
                ..self.named("get", "get", parameters::LOG)
            }],
            _ if subresource.verbs.contains(&"create") => {
                let definition = (self.find)(subresource.gvk);
                vec![Operation {
                    id: format!("create{}{}{suffix}", self.stem(), self.subject()),
                    description: format!(
                        "Create the {} of an object of kind {}.",
                        subresource.name, self.kind.names.kind
                    ),
                    body: Some((definition.clone(), true)),
                    response: Response::Object(definition),
                    codes: CREATED,
                    gvk: Some(subresource.gvk),
                    ..self.named("post", "post", parameters::WRITE)
                }]
            }
            _ => self.read_write_operations(&suffix, subresource.gvk, subresource.verbs),
        }
    }

    /// Returns the connect operations of a streaming or proxy subresource.
    fn connect_operations(&self, subresource: &ServedSubresource<'a>, with_path: bool) -> Vec<Operation<'a>> {
        const STREAM: &[&str] = &["get", "post"];
        const PROXY: &[&str] = &["get", "put", "post", "delete", "options", "head", "patch"];
        let (methods, query) = match subresource.name {
            "attach" => (STREAM, parameters::ATTACH),
            "exec" => (STREAM, parameters::EXEC),
            "portforward" => (STREAM, parameters::PORT_FORWARD),
            _ => (PROXY, parameters::PROXY),
        };
        let connect = |method: &&'static str| {
            let mut operation = self.named(method, "connect", query);
            if with_path {
                operation.parameters.push(PROXY_PATH);
            }
            let with = if with_path { "WithPath" } else { "" };
            Operation {
                id: format!(
                    "connect{}{}{}{}{with}",
                    self.stem(),
                    capitalize(method),
                    self.subject(),
                    capitalize(subresource.name)
                ),
                description: format!(
                    "Connect {} requests to the {} of an object of kind {}.",
                    method.to_uppercase(),
                    subresource.name,
                    self.kind.names.kind
                ),
                response: Response::Text,
                gvk: Some(subresource.gvk),
                ..operation
            }
        };
        methods.iter().map(connect).collect()
    }
}

/// `RbacAuthorization` or `rbacAuthorization` for `rbac.authorization.k8s.io`; `Core` for the core group.
pub(super) fn group_word(group: &str, capitalised: bool) -> String {
    let stem = match group {
        "" => "core",
        group => group.strip_suffix(".k8s.io").unwrap_or(group),
    };
    let mut words = stem.split('.');
    let first = words.next().unwrap_or_default();
    let first = if capitalised { capitalize(first) } else { first.to_owned() };
    words.fold(first, |all, word| all + &capitalize(word))
}

fn capitalize(word: &str) -> String {
    let mut letters = word.chars();
    letters.next().map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect())
}
