//! Finds what a deployment would remove from a running application or open to the network, before anything changes.

use std::collections::BTreeSet;
use std::io::{IsTerminal, stderr, stdin};
use std::path::Path;

use anyhow::ensure;

use crate::commands::application::Definition;
use crate::commands::up::{claims, prune};
use crate::load::Project;
use crate::names;
use crate::object::{Kind, Object, pods, text};
use crate::translate::Manifests;

/// A deployment, beside the state that it would replace.
pub(super) struct Review<'a> {
    pub(super) project: &'a Project,
    pub(super) draft: &'a Manifests,
    /// The project's workloads, network objects, claims and Secrets.
    pub(super) existing: &'a [Object],
    pub(super) previous: Option<&'a Definition>,
    pub(super) repository: Option<String>,
    pub(super) author: &'a str,
    /// The prefix of the names of the project's objects.
    pub(super) prefix: &'a str,
    pub(super) removes_orphans: bool,
}

impl Review<'_> {
    /// Returns the consequences that a user may not intend, each as the end of "this deployment…". Pure.
    pub(super) fn consequences(&self) -> Vec<String> {
        let mut found = Vec::new();
        if let Some(previous) = self.previous {
            if let Some((old, new)) =
                previous.repository.as_deref().zip(self.repository.as_deref()).filter(|(old, new)| old != new)
            {
                found.push(format!("replaces the application from {old} with that from {new}; -p deploys another"));
            }
            let added = self.project.sources.iter().skip(1).filter(|file| !previous.model.sources.contains(file));
            found.extend(added.map(|file| format!("merges {file}, which the last one did not")));
        }
        self.add_hosts(&mut found);
        self.add_ports(&mut found);
        self.add_services(&mut found);
        self.add_reclaimed_volumes(&mut found);
        found
    }

    /// Whether an object belongs to a service that stays as it is.
    fn is_untouched(&self, object: &Object) -> bool {
        let id = object.label(names::SERVICE);
        let mut own = self.existing.iter().filter(|other| other.is_workload() && other.name() == id);
        self.draft.workloads.iter().all(|workload| workload.id != id)
            && (!self.removes_orphans || own.any(|own| self.project.defined.contains_key(pods::service(own))))
    }

    fn add_hosts(&self, found: &mut Vec<String>) {
        let replaced = self.existing.iter().filter(|it| !self.is_untouched(it) || prune::is_superseded(self.draft, it));
        for ingress in replaced {
            for (host, path) in ingress.ingress_paths() {
                let name = format!("{host}{}", path.trim_end_matches('/'));
                match self.draft.routes.iter().find(|route| route.address.name() == name) {
                    None => found.push(format!("stops serving {name}; `corten app host add` adds a name instead")),
                    Some(route) if route.secret.is_none() && ingress.tls_secret(host).is_some() => {
                        found.push(format!("stops serving {name} with HTTPS"));
                    }
                    Some(_) => {}
                }
            }
        }
    }

    fn add_ports(&self, found: &mut Vec<String>) {
        fn open<'a>(objects: impl Iterator<Item = &'a Object>) -> BTreeSet<String> {
            let public = objects.filter(|it| matches!(text(&it.service_spec().type_), "LoadBalancer" | "NodePort"));
            let describe = |service: &'a Object| {
                let place = service.published_address().unwrap_or("every node");
                let (owner, is_fixed) = (service.label(names::SERVICE), service.is_load_balancer());
                service.service_ports().filter(move |_| place != "127.0.0.1").map(move |port| {
                    let number = format!("{}/{}", port.port, text(&port.protocol).to_ascii_lowercase());
                    format!(
                        "opens port {number} of {owner} on {place}{}",
                        if is_fixed { "" } else { ", at a free port" }
                    )
                })
            };
            public.flat_map(describe).collect()
        }
        found.extend(open(self.draft.objects()).difference(&open(self.existing.iter())).cloned());
    }

    fn add_services(&self, found: &mut Vec<String>) {
        let mounted: BTreeSet<&str> = self.draft.workloads.iter().flat_map(|it| pods::claims(&it.object)).collect();
        let is_other_author = self.previous.is_some_and(|previous| previous.author != self.author);
        let mut unmounted = BTreeSet::new();
        for old in self.existing.iter().filter(|object| object.is_workload()) {
            let (service, new) = (pods::service(old), self.draft.workloads.iter().find(|it| it.id == old.name()));
            if new.is_some() || !self.project.defined.contains_key(service) {
                unmounted.extend(pods::claims(old).filter(|claim| !mounted.contains(claim)));
            }
            let Some(new) = new else {
                found.extend((!self.is_untouched(old)).then(|| format!("removes the service {service}")));
                continue;
            };
            let (before, after) =
                (pods::variables(old, self.existing), pods::variables(&new.object, &self.draft.shared));
            let mut report = |verb: &str, matches: &dyn Fn(&str, Option<&str>) -> bool| {
                let own = before.iter().filter(|(name, _)| !name.starts_with(names::HIDDEN_WORD));
                let matching = own.filter(|(name, value)| matches(value, after.get(*name).map(String::as_str)));
                let list = Vec::from_iter(matching.map(|(name, _)| *name)).join(", ");
                found.extend((!list.is_empty()).then(|| format!("{verb} the variables {list} of {service}")));
            };
            report("removes", &|_, new| new.is_none());
            report("empties", &|old, new| !old.is_empty() && new == Some(""));
            // Their `.env` may be that of their own machine.
            report("changes", &|old, new| is_other_author && new.is_some_and(|new| !new.is_empty() && new != old));
        }
        let is_own = |claim: &&str| self.existing.iter().any(|it| it.kind() == Kind::Claim && it.name() == *claim);
        found.extend(unmounted.into_iter().filter(is_own).map(|claim| {
            let name = claim.strip_prefix(self.prefix).unwrap_or(claim);
            format!("no longer uses the volume {claim}, which is kept; a volume with `name: {name}` mounts its data")
        }));
    }

    fn add_reclaimed_volumes(&self, found: &mut Vec<String>) {
        let is_owned = |name: &&str| self.draft.shared.iter().any(|it| it.kind() == Kind::Claim && it.name() == *name);
        let external = self.existing.iter().filter(|object| claims::is_external(object)).map(Object::name);
        found.extend(external.filter(is_owned).map(|name| {
            format!("no longer declares the volume {name} external, so removing the application can delete its data")
        }));
    }
}

/// Prints the consequences, and on a terminal asks whether to proceed.
pub(super) async fn confirm(consequences: &[String], is_confirmed: bool) -> anyhow::Result<()> {
    consequences.iter().for_each(|consequence| eprintln!("warning: this deployment {consequence}"));
    // Some CI systems give their jobs a terminal, at which nobody answers.
    let is_attended = stdin().is_terminal() && stderr().is_terminal() && std::env::var_os("CI").is_none();
    if is_attended && !is_confirmed && !consequences.is_empty() {
        // The lock is renewed meanwhile.
        let proceeds = tokio::task::spawn_blocking(|| corten_cli::confirm("use --yes")).await??;
        ensure!(proceeds, "the deployment was not confirmed");
    }
    Ok(())
}

/// Returns the remote `origin` of the Git repository around a directory, without its protocol and credentials.
pub(in crate::commands) fn repository(directory: &Path) -> Option<String> {
    let git = directory.ancestors().map(|parent| parent.join(".git")).find(|git| git.exists())?;
    origin(&std::fs::read_to_string(git.join("config")).ok()?)
}

fn origin(config: &str) -> Option<String> {
    let section = config.lines().map(str::trim).skip_while(|line| *line != r#"[remote "origin"]"#).skip(1);
    let mut entries = section.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('='));
    let url = entries.find(|(key, _)| key.trim() == "url")?.1.trim();
    let (has_scheme, rest) = url.split_once("://").map_or((false, url), |(_, rest)| (true, rest));
    let (authority, path) = rest.split_once(if has_scheme { '/' } else { ':' })?;
    let host = authority.rsplit('@').next()?.split(':').next()?;
    Some(format!("{host}/{}", path.trim_matches('/').trim_end_matches(".git")).to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Options;
    use crate::load::tests::project;
    use crate::translate::{Target, translate};

    fn consequences(old: &str, new: &str, removes_orphans: bool) -> String {
        let convert = |services: &str| {
            let file = format!("{{services: {{{services}}}, volumes: {{data: {{}}, shared: {{}}}}}}");
            let project = project(&[("compose.yaml", &file)], &Options::default(), &[]).unwrap();
            let manifests = translate(&project, &Target { salt: Some("salt".into()), ..Target::default() }).unwrap();
            (project, manifests)
        };
        let mark = |object: &Object| match object.name() {
            "shared" => object.annotated(names::EXTERNAL, "true").unwrap(),
            _ => object.clone(),
        };
        let (existing, (project, draft)) = (Vec::from_iter(convert(old).1.objects().map(mark)), convert(new));
        let (project, draft, existing) = (&project, &draft, &existing[..]);
        let review = Review {
            project,
            draft,
            existing,
            previous: None,
            repository: None,
            author: "",
            prefix: "",
            removes_orphans,
        };
        let short = |text: &String| text.split([';', ',']).next().unwrap().to_owned();
        Vec::from_iter(review.consequences().iter().map(short)).join("|")
    }

    #[test]
    fn whatever_a_deployment_removes_or_opens_is_named() {
        let web = |keys: &str| format!("web: {{image: i, expose: [80], {keys}}}");
        for (old, new, expected) in [
            ("x-corten-ingress: a.test", "x-corten-ingress: [a.test, b.test]", ""),
            ("x-corten-ingress: a.test", "x-corten-ingress: b.test", "stops serving a.test"),
            ("x-corten-ingress: a.test", "x-corten-ingress: 'http://a.test'", "stops serving a.test with HTTPS"),
            ("ports: ['81:80']", "ports: ['81:80', '5432:5432']", "opens port 5432/tcp of web on every node"),
            ("environment: [A=1, B=2]", "environment: [A=3, B=]", "empties the variables B of web"),
            ("environment: [A=1]", "", "removes the variables A of web"),
            ("volumes: ['data:/a']", "volumes: ['data:/b']", ""),
            ("volumes: ['data:/a']", "volumes: [/a]", "no longer uses the volume data"),
            ("volumes: ['shared:/a']", "volumes: ['shared:/a']", "no longer declares the volume shared external"),
        ] {
            assert_eq!(consequences(&web(old), &web(new), false), expected, "{old} to {new}");
        }
        let old = "app: {image: i, x-corten-ingress: ['a.test:80', b.test], volumes: ['data:/a']}";
        let renamed = web("x-corten-ingress: a.test");
        assert_eq!(consequences(old, &renamed, false), "stops serving b.test|no longer uses the volume data");
        assert!(consequences(old, &renamed, true).contains("removes the service app"));
    }

    #[test]
    fn all_urls_of_a_repository_are_equal() {
        for url in
            ["git@git.test:Team/app.git", "https://ci:token@git.test/team/app", "ssh://git@git.test:22/team/app/"]
        {
            let config = format!("[remote \"fork\"]\n\turl = other:x\n[remote \"origin\"]\n\turl = {url}\n");
            assert_eq!(origin(&config).as_deref(), Some("git.test/team/app"), "{url}");
        }
        assert_eq!(origin("[core]\n"), None);
    }
}
