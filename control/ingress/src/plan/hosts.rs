//! Assigns each host name to one namespace: the one that already has it, or else that of the oldest object.
//!
//! The owners are recorded, because age alone would let anyone take a host by editing an old object.

use std::collections::{BTreeMap, HashMap};

use corten_base::Timestamp;

use super::{Problem, problem};
use crate::NAMESPACE;
use crate::inputs::Inputs;
use crate::metadata::Kind;
use crate::object::{Fields, Object};

/// Its key `owners` has a line `HOST NAMESPACE` for each host.
pub(crate) const OWNERS_CONFIG_MAP: &str = "corten-ingress-hosts";
/// A ConfigMap holds 1 MiB.
const MAX_RECORD_BYTES: usize = 1_000_000;
/// The host of rules that name none. All namespaces share it.
pub(super) const ANY_HOST: &str = "*";

pub(super) struct Hosts<'a> {
    record: &'a str,
    recorded: HashMap<&'a str, &'a str>,
    claims: BTreeMap<&'a str, Claim<'a>>,
}

struct Claim<'a> {
    /// The namespace that this pass treats as the owner.
    assumed: &'a str,
    /// The best claim so far: whether it is new, its age and its namespace.
    best: (bool, Timestamp, &'a str),
}

impl<'a> Hosts<'a> {
    pub(super) fn new(inputs: &'a Inputs) -> Self {
        let record =
            inputs.get(Kind::ConfigMap, NAMESPACE, OWNERS_CONFIG_MAP).map_or("", |map| map.spec.text("owners"));
        Self {
            record,
            recorded: record.lines().filter_map(|line| line.split_once(' ')).collect(),
            claims: BTreeMap::new(),
        }
    }

    /// Claims a host for an object's namespace.
    pub(super) fn claim(&mut self, host: &'a str, object: &'a Object) -> Result<(), Problem> {
        if host == ANY_HOST {
            return Ok(());
        }
        let (namespace, recorded) = (object.namespace(), self.recorded.get(host).copied());
        let rank = (recorded != Some(namespace), object.metadata.creation_timestamp, namespace);
        let claim = self.claims.entry(host).or_insert(Claim { assumed: recorded.unwrap_or(namespace), best: rank });
        claim.best = claim.best.min(rank);
        match claim.assumed {
            owner if owner == namespace => Ok(()),
            owner => Err(problem(
                "HostnameConflict",
                format!("host {host} belongs to namespace {owner}; use another host, or share a Gateway"),
            )),
        }
    }

    /// Gives each host to its best claim. Returns whether any assumption was wrong.
    pub(super) fn settle(&mut self) -> bool {
        let corrected = self.claims.values_mut().map(|it| std::mem::replace(&mut it.assumed, it.best.2) != it.best.2);
        corrected.filter(|is_corrected| *is_corrected).count() > 0
    }

    /// If the hosts do not fit, those of the namespaces with the most are left out. Only age protects these.
    pub(super) fn changed_record(&self) -> Option<String> {
        let line_bytes = |(host, namespace): &(&str, &str)| host.len() + namespace.len() + 2;
        let mut owners = Vec::from_iter(self.claims.iter().map(|(host, claim)| (*host, claim.assumed)));
        let mut bytes: HashMap<&str, usize> = HashMap::new();
        owners.iter().for_each(|owner| *bytes.entry(owner.1).or_default() += line_bytes(owner));
        if bytes.values().sum::<usize>() > MAX_RECORD_BYTES {
            owners.sort_by_key(|(_, namespace)| (bytes[namespace], *namespace));
            let mut total = 0;
            owners.retain(|owner| {
                total += line_bytes(owner);
                total <= MAX_RECORD_BYTES
            });
            owners.sort_unstable();
        }
        let record: String = owners.into_iter().flat_map(|(host, namespace)| [host, " ", namespace, "\n"]).collect();
        (record != self.record).then_some(record)
    }
}

/// Whether every name of `host` is also one of `pattern`. A wildcard stands for any number of labels.
pub(super) fn covers(pattern: &str, host: &str) -> bool {
    pattern == host || pattern.strip_prefix('*').is_some_and(|suffix| host.ends_with(suffix))
}

/// Orders the patterns that match one host, from the least specific.
pub(super) fn specificity(pattern: &str) -> usize {
    if pattern.starts_with('*') { pattern.len() } else { usize::MAX }
}
