//! Collects the rules of each host and port, and puts them in their order of precedence.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use corten_client::Key;
use corten_routes::{Access, Action, PathMatch, Rule, Site};

use super::{HTTP_PORT, HTTPS_PORT, Problem, Problems, Share, problem};
use crate::metadata::Kind;
use crate::object::Object;
use crate::size::RULE_BYTES;

/// The encoded size of a site without its host, rules and certificates.
const SITE_BYTES: usize = 128;
/// The size of a certificate's key in a list, without its text.
pub(super) const KEY_BYTES: usize = 24;
/// The estimated size of a compiled regular expression.
const REGEX_BYTES: usize = 4096;

#[derive(Default)]
pub(super) struct Sites<'a> {
    pub(super) share: Share,
    drafts: BTreeMap<(&'a str, u16), Draft<'a>>,
    bytes: HashMap<&'a str, usize>,
    reserved_bytes: HashMap<&'a str, usize>,
    refused_sites: HashMap<&'a str, usize>,
}

#[derive(Clone, Default)]
pub(super) struct Draft<'a> {
    pub(super) is_deep_wildcard: bool,
    pub(super) listener: Option<&'a str>,
    passthrough: Option<(&'a Object, Rule)>,
    /// The size of its rules.
    bytes: usize,
    certificates: Vec<String>,
    /// Each with its namespace.
    rules: Vec<(&'a str, Candidate)>,
    /// The namespaces that have further rules here, beyond their limit.
    incomplete: BTreeSet<&'a str>,
}

/// A rule, with what decides its precedence.
#[derive(Clone, Default)]
pub(super) struct Candidate {
    pub(super) rule: Rule,
    /// The specificity of the host that its object names; 0 for a default backend.
    pub(super) host_rank: usize,
    /// The length of the path as it was written.
    pub(super) path_length: usize,
    /// The size of its filters and conditions.
    pub(super) bytes: usize,
}

impl<'a> Sites<'a> {
    pub(super) fn new(share: Share) -> Self {
        Self { share, ..Self::default() }
    }

    /// Returns the sum of all charges, including the refused ones.
    pub(super) fn charged_bytes(&self) -> usize {
        self.bytes.values().sum()
    }

    fn site(&mut self, host: &'a str, port: u16) -> &mut Draft<'a> {
        self.drafts.entry((host, port)).or_default()
    }

    /// Returns a site with these certificates, for which `namespace` is charged.
    pub(super) fn with_certificates(
        &mut self,
        host: &'a str,
        port: u16,
        namespace: &'a str,
        keys: &[String],
    ) -> Result<&mut Draft<'a>, Problem> {
        self.charge(namespace, SITE_BYTES + host.len())?;
        self.charge(namespace, keys.iter().map(|key| KEY_BYTES + key.len()).sum())?;
        let site = self.site(host, port);
        site.certificates.extend_from_slice(keys);
        Ok(site)
    }

    /// Accounts for a part of a namespace's sites.
    pub(super) fn charge(&mut self, namespace: &'a str, bytes: usize) -> Result<(), Problem> {
        add_within_limit(self.bytes.entry(namespace).or_default(), bytes, self.share)
    }

    /// Accounts for a rule's copy of its options, which exists before the rule is added and charged.
    pub(super) fn reserve(&mut self, namespace: &'a str, bytes: usize) -> Result<(), Problem> {
        add_within_limit(self.reserved_bytes.entry(namespace).or_default(), bytes, self.share)
    }

    /// Adds a rule. Among equals, the first has precedence.
    pub(super) fn add(
        &mut self,
        host: &'a str,
        port: u16,
        object: &'a Object,
        candidate: Candidate,
    ) -> Result<(), Problem> {
        let bytes = candidate.size(object);
        if let Err(excess) = self.charge(object.namespace(), bytes) {
            let refused = self.refused_sites.entry(object.namespace()).or_default();
            let is_new = !self.drafts.contains_key(&(host, port));
            *refused += usize::from(is_new);
            if !is_new || *refused <= self.share.refused_sites() {
                self.site(host, port).incomplete.insert(object.namespace());
            }
            return Err(excess);
        }
        let site = self.site(host, port);
        site.bytes += bytes;
        site.rules.push((object.namespace(), candidate));
        Ok(())
    }

    pub(super) fn has(&self, host: &'a str, port: u16) -> bool {
        self.drafts.contains_key(&(host, port))
    }

    /// Gives an alias the sites of an Ingress's host, and further certificates.
    pub(super) fn copy(
        &mut self,
        host: &'a str,
        alias: &'a str,
        namespace: &'a str,
        keys: &[String],
    ) -> Result<(), Problem> {
        let ports = [HTTP_PORT, HTTPS_PORT].into_iter().filter(|port| self.has(host, *port));
        for port in Vec::from_iter(ports) {
            self.charge(namespace, self.drafts[&(host, port)].bytes)?;
            let mut draft = self.drafts[&(host, port)].clone();
            let own = keys.iter().filter(|_| port == HTTPS_PORT).cloned();
            let keys = Vec::from_iter(own.chain(std::mem::take(&mut draft.certificates)));
            let site = self.with_certificates(alias, port, namespace, &keys)?;
            *site = Draft { certificates: keys, ..draft };
        }
        Ok(())
    }

    /// Sends the TLS connections of a host to the backends of a rule, unless an earlier one has them.
    pub(super) fn pass_through(
        &mut self,
        host: &'a str,
        port: u16,
        object: &'a Object,
        candidate: Candidate,
    ) -> Result<(), Problem> {
        let bytes = candidate.size(object);
        self.charge(object.namespace(), bytes)?;
        let site = self.site(host, port);
        site.bytes += bytes;
        match site.passthrough.get_or_insert((object, candidate.rule)) {
            (first, _) if std::ptr::eq(*first, object) => Ok(()),
            (first, _) => Err(problem("PathConflict", format!("{} passes {host} through", first.options().route.name))),
        }
    }

    /// Finds the passthroughs that hide other rules, and refuses those that would bypass their access control.
    pub(super) fn passthrough_conflicts(&mut self) -> BTreeMap<(Kind, Key), Problems> {
        let mut conflicts = BTreeMap::<_, Problems>::new();
        for ((host, _), Draft { passthrough, rules, incomplete, .. }) in &mut self.drafts {
            let Some((object, own)) = passthrough else { continue };
            let hidden = rules.iter().map(|(_, candidate)| &candidate.rule);
            let is_protected = |rule: &&Rule| {
                rule.action == Action::Refuse || ![&Access::default(), &own.route.access].contains(&&rule.route.access)
            };
            let found = match (hidden.clone().find(is_protected), hidden.clone().next()) {
                (Some(rule), _) => {
                    let message =
                        format!("passing {host} through would bypass the access control of {}", rule.route.name);
                    own.action = Action::Refuse;
                    problem("RouteRefused", message)
                }
                _ if !incomplete.is_empty() => {
                    own.action = Action::Refuse;
                    continue;
                }
                (None, Some(rule)) => {
                    problem("PathConflict", format!("{} gets no requests for {host} over TLS", rule.route.name))
                }
                (None, None) => continue,
            };
            conflicts.entry((object.kind, object.metadata.key())).or_default().insert(found);
        }
        conflicts
    }

    pub(super) fn finish(self) -> BTreeMap<Arc<str>, Arc<Site>> {
        let site = |((host, port), draft): ((&str, u16), Draft<'_>)| {
            let Draft { is_deep_wildcard, listener, passthrough, mut certificates, mut rules, incomplete, .. } = draft;
            let mut seen = HashSet::new();
            certificates.retain(|key| seen.insert(key.clone()));
            rules.sort_by_key(|(_, Candidate { rule: Rule { matches, .. }, host_rank, path_length, .. })| {
                let path = (matches!(matches.path, PathMatch::Exact(_)), *path_length);
                Reverse((*host_rank, path, matches.method.is_some(), matches.headers.len(), matches.query.len()))
            });
            let rules = refuse_incomplete(rules, &incomplete);
            let passthrough = passthrough.map(|(_, rule)| rule);
            let listener = listener.map(str::to_owned);
            let site =
                Site { port, host: host.to_owned(), is_deep_wildcard, certificates, rules, passthrough, listener };
            (Site::key(host, port).into(), Arc::new(site))
        };
        self.drafts.into_iter().map(site).collect()
    }
}

impl Candidate {
    fn size(&self, object: &Object) -> usize {
        let matches = &self.rule.matches;
        let regexes = usize::from(matches!(matches.path, PathMatch::Regex(_))) + usize::from(matches.except.is_some());
        RULE_BYTES + regexes * REGEX_BYTES + object.options().bytes + self.path_length + self.bytes
    }
}

fn add_within_limit(used: &mut usize, bytes: usize, share: Share) -> Result<(), Problem> {
    *used += bytes;
    if *used <= share.0 {
        return Ok(());
    }
    Err(problem("TooManyRules", format!("the rules of this namespace exceed {share}; remove some")))
}

/// Refuses the paths of the namespaces that lack a rule, which could be the one that protects a path. Other namespaces
/// on the site keep theirs.
fn refuse_incomplete(mut rules: Vec<(&str, Candidate)>, incomplete: &BTreeSet<&str>) -> Vec<Rule> {
    // The final rule refuses whatever no other has matched.
    let last_served = rules.iter().rposition(|(namespace, _)| !incomplete.contains(namespace));
    rules.truncate(last_served.map_or(0, |position| position + 1));
    let rules = rules.into_iter().map(|(namespace, Candidate { rule, .. })| match incomplete.contains(namespace) {
        true => Rule { matches: rule.matches, ..Rule::default() },
        false => rule,
    });
    rules.chain((!incomplete.is_empty()).then(Rule::default)).collect()
}

/// Returns the match of a path prefix, and its length.
pub(super) fn prefix(path: &str) -> (PathMatch, usize) {
    let path = corten_routes::path::strict(path.trim_end_matches('/')).into_owned();
    let length = path.len();
    (PathMatch::Prefix(path), length)
}

/// Returns a match for everything that an invalid regular expression could have been meant for.
pub(super) fn literal_start(pattern: &str) -> PathMatch {
    let pattern = pattern.trim_start_matches('^');
    let end = pattern.find(|it: char| !it.is_ascii_alphanumeric() && !"/-_".contains(it)).unwrap_or(pattern.len());
    let is_last_optional = pattern[end..].starts_with(['?', '*', '{']);
    PathMatch::Regex(format!("(?i)^{:.200}", &pattern[..end.saturating_sub(is_last_optional.into())]))
}
