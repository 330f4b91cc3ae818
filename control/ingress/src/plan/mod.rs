//! Computes the routing table, and the status and problems of each object. Pure.
//!
//! Invariant: an invalid object affects only the hosts and paths that it names. It keeps those, and refuses their
//! requests, so that they do not reach a less protected route.

mod backend_tls;
mod budget;
mod canaries;
mod certificates;
mod conditions;
mod endpoints;
mod exposure;
mod gateways;
mod hosts;
mod ingress_classes;
mod ingress_headers;
mod ingress_hosts;
mod ingress_paths;
mod ingress_restrictions;
mod ingresses;
mod references;
mod route_matches;
mod route_rules;
mod routes;
mod sites;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use corten_api::well_known::INGRESS_CLASS;
use corten_base::Timestamp;
use corten_client::Key;
use corten_routes::Table;
use serde_json::Value;

use crate::Config;
use crate::inputs::Inputs;
use crate::metadata::Kind;
use crate::object::Object;
use crate::secret::{Secret, Tls};
use budget::Share;
use exposure::Exposure;
pub(crate) use exposure::POOL_SERVICE;
use hosts::Hosts;
pub(crate) use hosts::OWNERS_CONFIG_MAP;
use sites::Sites;

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

#[derive(Default)]
pub(crate) struct Plan {
    pub(crate) table: Table,
    estimated_bytes: usize,
    /// The nodes that are not excluded.
    nodes: BTreeMap<String, NodePlan>,
    pub(crate) reports: Vec<Report>,
    /// The Ingresses of other controllers, which may have had problems before.
    pub(crate) foreign: Vec<Arc<Object>>,
    /// The certificates to obtain, by Secret.
    pub(crate) orders: BTreeMap<Key, Order>,
    /// The namespaces among them that have stored orders or delays.
    pub(crate) order_states: BTreeSet<String>,
    /// Whether a proxy listens for HTTP-01 challenges, if any is needed.
    pub(crate) answers_challenges: bool,
    /// The new content of the record of host owners, if that has changed.
    pub(crate) owners: Option<String>,
    pub(crate) lacks_gateway_class: bool,
    /// The nodes behind the pool address, if there is one.
    pub(crate) pool_endpoints: Option<Vec<(String, IpAddr)>>,
    pub(crate) lacks_pool_service: bool,
    pub(crate) used_services: HashSet<Key>,
    pub(crate) used_secrets: HashSet<Key>,
    /// The plan treats these as missing, so it is void until they have been read.
    pub(crate) unknown_secrets: HashSet<Key>,
}

struct NodePlan {
    is_labelled: bool,
    /// Ports that belong to a Service or a pod there.
    withheld: Vec<u16>,
}

/// The status and problems of an object.
pub(crate) struct Report {
    pub(crate) object: Arc<Object>,
    /// A merge patch for its status; null if that is not this controller's to write.
    pub(crate) status: Value,
    pub(crate) problems: Problems,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Problem {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

pub(crate) type Problems = BTreeSet<Problem>;

fn problem(reason: &'static str, message: impl Into<String>) -> Problem {
    Problem { reason, message: message.into() }
}

/// A certificate that ACME provides.
#[derive(Clone)]
pub(crate) struct Order {
    pub(crate) hosts: BTreeSet<String>,
    /// The object that gets the events.
    pub(crate) object: Arc<Object>,
    pub(crate) current: Option<Arc<Secret>>,
}

/// A plan in progress.
struct Planner<'a> {
    inputs: &'a Inputs,
    config: &'a Config,
    now: Timestamp,
    exposure: Exposure<'a>,
    hosts: Hosts<'a>,
    sites: Sites<'a>,
    /// The size of the table's other entries, by namespace.
    reference_bytes: HashMap<String, usize>,
    /// The number of used Secrets, by namespace.
    secret_counts: HashMap<String, usize>,
    /// The default certificate, or why it is unusable, once an Ingress has asked for it.
    default_certificate: Option<Result<&'a Tls, Problem>>,
    /// The Gateways whose routes use each BackendTLSPolicy.
    policy_users: BTreeMap<Key, BTreeSet<Key>>,
    plan: Plan,
}

/// Whether any object may need the proxy.
pub(crate) fn is_used(inputs: &Inputs, config: &Config) -> bool {
    inputs.all(Kind::Ingress).any(|ingress| ingress_classes::may_be_served(inputs, config, ingress))
        || inputs.all(Kind::Gateway).any(|gateway| gateways::is_ours(inputs, gateway))
}

/// Whether a plan can ask for a ConfigMap.
pub(crate) fn uses_config_maps(inputs: &Inputs, config: &Config) -> bool {
    let mut served = inputs.all(Kind::Ingress).filter(|it| ingress_classes::may_be_served(inputs, config, it));
    inputs.all(Kind::BackendTLSPolicy).next().is_some() || served.any(|ingress| ingress.options().names_config_map())
}

/// Reduces the share of every namespace until the table fits, which affects only the largest ones.
pub(crate) fn plan(inputs: &Inputs, config: &Config, now: Timestamp) -> Plan {
    let mut share = Share::default();
    let mut plan = plan_with(inputs, config, now, share);
    while !budget::fits(&plan.table, plan.estimated_bytes)
        && let Some(half) = share.halved()
    {
        share = half;
        // The share depends on these inputs, so they stay in use.
        let Plan { used_services, used_secrets, unknown_secrets, .. } = std::mem::take(&mut plan);
        plan = plan_with(inputs, config, now, share);
        plan.used_services.extend(used_services);
        plan.used_secrets.extend(used_secrets);
        plan.unknown_secrets.extend(unknown_secrets);
    }
    plan
}

fn plan_with(inputs: &Inputs, config: &Config, now: Timestamp, share: Share) -> Plan {
    let mut planner = Planner::run(inputs, config, now, share, Hosts::new(inputs));
    // The owner of a contested host is known only after all claims have been seen.
    if planner.hosts.settle() {
        planner = Planner::run(inputs, config, now, share, planner.hosts);
    }
    planner.finish()
}

impl<'a> Planner<'a> {
    fn run(inputs: &'a Inputs, config: &'a Config, now: Timestamp, share: Share, hosts: Hosts<'a>) -> Self {
        let exposure = Exposure::new(&inputs.cluster, config.has_address_pool);
        let mut planner = Self {
            inputs,
            config,
            now,
            exposure,
            hosts,
            sites: Sites::new(share),
            reference_bytes: HashMap::new(),
            secret_counts: HashMap::new(),
            default_certificate: None,
            policy_users: BTreeMap::new(),
            plan: Plan::default(),
        };
        if is_used(inputs, config) {
            // It is also for the handshakes that name no host.
            let _ = planner.default_covers("");
        }
        ingresses::plan(&mut planner);
        gateways::plan(&mut planner);
        backend_tls::report(&mut planner);
        let mut conflicts = planner.sites.passthrough_conflicts();
        for Report { object, problems, .. } in &mut planner.plan.reports {
            problems.extend(conflicts.remove(&(object.kind, object.metadata.key())).into_iter().flatten());
        }
        planner
    }

    fn report(&mut self, object: &Arc<Object>, status: Value, problems: Problems) {
        self.plan.reports.push(Report { object: Arc::clone(object), status, problems });
    }

    fn finish(mut self) -> Plan {
        if let Some(acme) = self.config.acme.as_ref().filter(|_| !self.plan.orders.is_empty()) {
            let thumbprint =
                self.secret(&acme.account_secret()).ok().flatten().and_then(|secret| secret.get("thumbprint"));
            let mut namespaces = BTreeSet::from_iter(self.plan.orders.keys().map(|key| key.namespace.clone()));
            namespaces.retain(|namespace| matches!(self.secret(&acme.state_secret(namespace)), Ok(Some(_))));
            self.plan.order_states = namespaces;
            let settings = &mut self.plan.table.settings;
            settings.acme_thumbprint = thumbprint;
            let hosts = self.plan.orders.iter().flat_map(|(key, order)| {
                order.hosts.iter().filter(|host| acme.dns.zone(&key.namespace, host).is_none()).cloned()
            });
            settings.acme_hosts = hosts.collect();
            settings.ports.extend((!settings.acme_hosts.is_empty()).then_some((HTTP_PORT, false)));
            self.plan.answers_challenges =
                settings.acme_hosts.is_empty() || !self.exposure.of(&[HTTP_PORT]).addresses.is_empty();
        }
        let Self { inputs, config, exposure, hosts, sites, reference_bytes, mut plan, .. } = self;
        plan.estimated_bytes = sites.charged_bytes() + reference_bytes.values().sum::<usize>();
        plan.table.sites = sites.finish();
        plan.table.settings.trusted_proxies.clone_from(&config.trusted_proxies);
        plan.owners = hosts.changed_record();
        plan.lacks_gateway_class = inputs.objects.contains_key(&Kind::GatewayClass)
            && inputs.get(Kind::GatewayClass, "", INGRESS_CLASS).is_none();
        exposure.finish(&mut plan);
        plan
    }
}

impl Plan {
    pub(crate) fn table_for(&self, node: &str, is_server: bool) -> Table {
        let Some(node) = self.nodes.get(node).filter(|node| is_server || node.is_labelled) else {
            return Table::default();
        };
        let mut table = self.table.clone();
        table.settings.ports.retain(|port, _| !node.withheld.contains(port));
        table
    }
}

/// Follows the latest plan, which is `None` until the inputs are known.
pub(crate) type Plans = tokio::sync::watch::Receiver<Option<Arc<Plan>>>;
