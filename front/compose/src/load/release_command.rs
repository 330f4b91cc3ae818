//! The extension `x-corten-release`: a command, such as a migration, that must succeed before a service is updated.
//!
//! It is short for a one-off service with the same image, variables, networks and volumes, which the service and all
//! others with its code wait for.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Node, Project, references};

pub(crate) const KEY: &str = "x-corten-release";
/// Field of the one-off service: the service that has the command.
pub(crate) const OWNER: &str = "x-release-of";
/// The keys that make a service reachable, or that keep it running.
const OMITTED: [&str; 16] = [
    KEY,
    "x-corten-ingress",
    "x-corten-schedule",
    "build",
    "container_name",
    "hostname",
    "links",
    "ports",
    "expose",
    "healthcheck",
    "labels",
    "post_start",
    "pre_stop",
    "restart",
    "scale",
    "volumes",
];

impl Project {
    /// Returns the project with the services of its release commands. They are selected only if they are to `run`.
    pub(crate) fn with_release_commands(&self, run: bool) -> anyhow::Result<Self> {
        let mut project = self.clone();
        for (name, defined) in self.defined.iter().filter(|(_, service)| !service.items(KEY).is_empty()) {
            let id = format!("{name}-release");
            if self.defined.contains_key(&id) {
                return Err(defined.error(format!("{KEY} of {name} needs the name of the service {id}: rename that")));
            }
            let selected = self.resource("services", name);
            let job = self.job(name, selected.unwrap_or(defined))?;
            project.defined.insert(id.clone(), job.clone());
            let Some(services) = project.root.child_mut("services").filter(|_| run && selected.is_some()) else {
                continue;
            };
            services.insert(&id, job);
            let needed = project.dependencies_of(&id);
            for other in self.order.iter().filter(|other| self.shares_code(name, other) && !needed.contains(*other)) {
                let condition = json!({"condition": "service_completed_successfully"});
                project.edit_selected(other, |other| other.set(&["depends_on", &id], &condition));
            }
        }
        if project.defined.len() > self.defined.len() {
            project.sort()?;
        }
        Ok(project)
    }

    /// Returns the service whose release command runs under this name, and that command.
    pub(crate) fn release_command_of(&self, name: &str) -> Option<(String, Vec<String>)> {
        let service = name.strip_suffix("-release")?;
        let command = self.defined.get(service)?.get(KEY)?.texts("");
        Some((service.to_owned(), command.into_iter().map(str::to_owned).collect()))
    }

    /// Returns whether two services have the same image, or build theirs from the same Dockerfile.
    pub(crate) fn shares_code(&self, one: &str, other: &str) -> bool {
        let build = |name: &str| {
            let build = self.defined.get(name)?.get("build")?;
            Some((
                build.text("context"),
                build.text("dockerfile").unwrap_or(super::DOCKERFILE),
                build.text("dockerfile_inline"),
            ))
        };
        self.image(one) == self.image(other) || (build(one).is_some() && build(one) == build(other))
    }

    fn job(&self, name: &str, service: &Node) -> anyhow::Result<Node> {
        let mut job = service.clone();
        job.insert("command", service.get(KEY).unwrap_or(service).clone());
        for key in OMITTED {
            job.remove(key);
        }
        for network in job.child_mut("networks").map(Node::children_mut).unwrap_or_default() {
            *network = network.location_only();
        }
        job.set(&["deploy", "mode"], &json!("replicated-job"));
        for key in ["replicas", "restart_policy", "update_config"] {
            job.set(&["deploy", key], &Value::Null);
        }
        job.set(&["image"], &json!(self.image(name)));
        job.set(&[OWNER], &json!(name));
        job.set(&["volumes_from"], &json!([name]));
        references::inherit_volumes(&mut job, &self.defined)?;
        Ok(job)
    }

    /// Returns the services that a selected one needs, directly or through others.
    fn dependencies_of(&self, name: &str) -> BTreeSet<String> {
        let (mut found, mut unvisited) = (BTreeSet::new(), vec![name]);
        while let Some(name) = unvisited.pop() {
            let direct = self.resource("services", name).into_iter().flat_map(|service| service.entries("depends_on"));
            unvisited.extend(direct.map(|(name, _)| name).filter(|name| found.insert((*name).to_owned())));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use crate::load::Options;
    use crate::load::tests::project;

    #[test]
    fn the_services_with_the_same_code_wait_for_the_command() {
        let file = "services:
          a: {build: .}
          db: {image: postgres}
          seed: {build: .}
          web: {build: ., x-corten-release: manage migrate, ports: ['81:80'], volumes: [/data], depends_on: [db, seed]}";
        let project = project(&[("compose.yaml", file)], &Options::default(), &[]).unwrap();
        let expanded = project.with_release_commands(true).unwrap();
        assert_eq!(expanded.order, ["db", "seed", "web-release", "a", "web"]);
        let job = expanded.resource("services", "web-release").unwrap();
        assert_eq!(
            (job.texts("command"), expanded.image("web-release")),
            (vec!["manage", "migrate"], "demo-web".into())
        );
        assert_eq!((job.items("ports").len(), job.items("volumes")[0].text("x-owner")), (0, Some("web")));
        assert_eq!(project.with_release_commands(false).unwrap().order, project.order);
    }
}
