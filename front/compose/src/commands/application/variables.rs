//! Decides which services get the variables of `app env set`. Pure.

use serde_json::json;

use super::Settings;
use crate::load::{Node, Project, Variables};

impl Settings {
    /// Returns the variables for interpolation. Those that choose files or the project belong to the machine.
    pub(super) fn interpolated(&self) -> Variables {
        let mut variables = self.variables.clone();
        variables.retain(|name, _| !name.starts_with("COMPOSE_") && !matches!(&**name, "HOME" | "PWD"));
        variables
    }

    /// Sets the variables in the services that run the application's code, and in those that have one of that name.
    pub(super) fn apply_variables(&self, project: &mut Project) {
        for name in project.order.clone() {
            let gets_all = self.gets_all_variables(project, &name);
            let own = self.service_variables.get(&name).into_iter().flatten();
            project.edit_selected(&name, |service| {
                let current = service.get("environment").cloned().unwrap_or_else(|| service.location_only());
                // Interpolation has put the value where the file wants it.
                let applies = |variable: &str| {
                    current.child(variable).map_or(gets_all, |node| !node.references().contains(&variable))
                };
                let is_option = |variable: &str| current.child(variable).is_some_and(Node::is_override);
                let shared = self.variables.iter().filter(|(variable, _)| applies(variable));
                for (variable, value) in shared.chain(own).filter(|(variable, _)| !is_option(variable)) {
                    service.set(&["environment", variable], &json!(value));
                }
            });
        }
    }

    fn gets_all_variables(&self, project: &Project, name: &str) -> bool {
        let is_built = |name: &str| project.defined[name].get("build").is_some();
        let public = || project.defined.keys().filter(|other| self.is_public(project, other));
        let files = project.defined[name].items("env_file").iter().filter_map(|file| file.text("path"));
        // A database with a few files of the project is built too, and should not restart for the application's variables.
        let mut mounts = project.defined[name].items("volumes").iter();
        let has_data = mounts.any(|mount| mount.text("type") == Some("volume") && mount.get("source").is_some());
        public().any(|other| project.shares_code(name, other))
            || (is_built(name) && !(has_data && public().any(|other| is_built(other))))
            || files.map(|path| project.relative(path)).any(|path| path == ".env")
    }
}
