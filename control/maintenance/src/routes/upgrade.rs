//! Serves `corten upgrade`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corten_admin_api::upgrades::{self as api, FILES, Goal, Progress, Request, State};
use corten_api::status::Status;
use corten_apiserver::{Response, RouteRequest};
use corten_release::Signed;
use corten_server::conflict;
use corten_store::cluster_version;
use http::Method;
use serde_json::json;

use crate::access::Maintenance;
use crate::machines::Machine;
use crate::plan::{Proposal, Record, Upgrade};

pub(crate) async fn handle(maintenance: Arc<Maintenance>, request: RouteRequest) -> Result<Response, Status> {
    if request.method != Method::GET {
        maintenance.cx.require_administrator(&request.user, "restart nodes")?;
    }
    let record = match (&request.method, &request.path[..]) {
        (&Method::GET, []) => maintenance.read().await?.0,
        (&Method::POST, []) => Box::pin(execute(&maintenance, request.json()?, &request.user.name)).await?,
        (&Method::GET, [files, digest]) if files == FILES => {
            return maintenance.files.serve(&maintenance.local()?, digest);
        }
        (&Method::PUT, [files, digest]) if files == FILES => {
            let offset = request.query.strip_prefix("offset=").and_then(|offset| offset.parse().ok());
            let offset = offset.ok_or_else(|| Status::bad_request("the query must be offset=BYTES"))?;
            maintenance.files.receive(&maintenance.read().await?.0, digest, offset, request.body.clone()).await?;
            return Ok(request.respond(&json!({})));
        }
        _ => return Err(Status::no_such_path()),
    };
    let machines = maintenance.machines.recent().await;
    Ok(request.respond(&json!(Progress {
        cluster_version: cluster_version::of(&maintenance.cx.store.snapshot()),
        proposal: record.proposal.as_ref().map(|proposal| assess(&maintenance, &record, proposal, &machines)),
        upgrade: record.upgrade.as_ref().map(|upgrade| upgrade.describe(&machines, maintenance.now())),
    })))
}

async fn execute(maintenance: &Maintenance, request: Request, user: &str) -> Result<Record, Status> {
    let record = match request {
        Request::Propose { release } => return propose(maintenance, release).await,
        Request::Withdraw { proposal } => {
            let withdraw = |record: &mut Record, _: &[Machine]| {
                record.proposal.take_if(|found| found.id == proposal);
                Ok(())
            };
            return maintenance.update(withdraw).await;
        }
        Request::Start { proposal, force } => start(maintenance, proposal, force, user).await?,
        Request::Rollback => maintenance.update(|record, machines| roll_back(maintenance, record, machines)).await?,
        Request::Finalize => maintenance.update(|record, machines| finalize(maintenance, record, machines)).await?,
    };
    if let Some(upgrade) = &record.upgrade {
        tracing::info!(release = upgrade.label(), goal = ?upgrade.goal, user, "the upgrade has a new goal");
    }
    Ok(record)
}

async fn propose(maintenance: &Maintenance, release: Signed) -> Result<Record, Status> {
    if let Err(error) = corten_upgrade::verify(&release, &maintenance.cx.started().options.release_key) {
        return Err(Status::failure(422, "Invalid", format!("{}: {error:#}", maintenance.cx.name())));
    }
    let propose = |record: &mut Record, _: &[Machine]| {
        record.proposal =
            Some(Proposal { id: record.next_serial(), release: release.clone(), checks: BTreeMap::new() });
        Ok(())
    };
    maintenance.update(propose).await
}

fn assess(maintenance: &Maintenance, record: &Record, proposal: &Proposal, machines: &[Machine]) -> api::Proposal {
    let mut result = match proposal.release.unverified() {
        Ok(manifest) => proposal.assess(&manifest, machines, record.open_upgrade()),
        Err(error) => api::Proposal { id: proposal.id, refusals: vec![error.to_string()], ..api::Proposal::default() },
    };
    let unfinished = |_| "the rotation of the CA is unfinished: run `corten certificate rotate-ca`".to_owned();
    let rotation = corten_ca_rotation::unfinished(&maintenance.cx.store.snapshot());
    result.refusals.extend(rotation.map_or_else(|error| Some(error.to_string()), |found| found.map(unfinished)));
    if record.active_reboots().is_some() {
        result.refusals.push("nodes are being rebooted: wait, or run `corten node reboot --cancel`".to_owned());
    }
    result
}

async fn start(maintenance: &Maintenance, id: u64, force: bool, user: &str) -> Result<Record, Status> {
    let accepted = |record: &Record, machines: &[Machine]| {
        let proposal = record.proposal.as_ref().filter(|proposal| proposal.id == id);
        let proposal = proposal.ok_or_else(|| conflict("someone has proposed another release in the meantime"))?;
        let result = assess(maintenance, record, proposal, machines);
        let unchecked = result.waiting.iter().map(|name| format!("{name} has not checked the release"));
        let missing = maintenance.files.missing(&result.files).map(|file| format!("{} was not uploaded", file.name));
        let faults = result.faults.iter().filter(|_| !force);
        let mut obstacles = result.refusals.iter().chain(faults).cloned().chain(unchecked).chain(missing);
        obstacles.next().map_or_else(|| Ok((proposal.release.clone(), result.files.clone())), |it| Err(conflict(it)))
    };
    accepted(&maintenance.read().await?.0, &maintenance.machines.recent().await)?;
    let unsaved = |error| Status::failure(503, "ServiceUnavailable", format!("cannot save a snapshot: {error:#}"));
    let snapshot = maintenance.snapshots.save().await.map_err(unsaved)?;
    let start = |record: &mut Record, machines: &[Machine]| {
        let (release, files) = accepted(record, machines)?;
        let (now, attempt) = (maintenance.now(), record.next_serial());
        let new = Upgrade {
            release,
            files,
            cluster_version: cluster_version::of(&maintenance.cx.store.snapshot()),
            started: now,
            user: user.to_owned(),
            snapshot: snapshot.clone(),
            goal: Goal::Run,
            attempt,
            changed: now,
            reports: BTreeMap::new(),
            skipped: BTreeSet::new(),
            is_complete: false,
        };
        let repeated = record.open_upgrade().filter(|open| open.release.unverified() == new.release.unverified());
        let mut upgrade = match repeated {
            Some(open) => Upgrade { release: new.release, files: new.files, ..open.clone() },
            None => new,
        };
        upgrade.request(Goal::Run, attempt, machines, now);
        record.upgrade = Some(upgrade);
        record.proposal = None;
        Ok(())
    };
    maintenance.update(start).await
}

fn roll_back(maintenance: &Maintenance, record: &mut Record, machines: &[Machine]) -> Result<(), Status> {
    let attempt = record.next_serial();
    let upgrade = record.upgrade.as_mut().ok_or_else(|| conflict("there is no upgrade to roll back"))?;
    let has_risen = cluster_version::of(&maintenance.cx.store.snapshot()) > upgrade.cluster_version;
    match upgrade.goal {
        Goal::Rollback if upgrade.is_complete => {}
        goal if goal == Goal::Finalize || has_risen => {
            let Upgrade { snapshot, .. } = &*upgrade;
            let label = upgrade.label();
            return Err(conflict(format!(
                "the upgrade to {label} is final; the snapshot from before it is {snapshot}"
            )));
        }
        _ => upgrade.request(Goal::Rollback, attempt, machines, maintenance.now()),
    }
    Ok(())
}

fn finalize(maintenance: &Maintenance, record: &mut Record, machines: &[Machine]) -> Result<(), Status> {
    let (now, attempt) = (maintenance.now(), record.next_serial());
    let upgrade = record.upgrade.as_mut().ok_or_else(|| conflict("there is no upgrade to finalize"))?;
    let state = upgrade.describe(machines, now).state;
    match upgrade.goal {
        Goal::Finalize if upgrade.is_complete => {}
        goal if goal == Goal::Finalize || state == State::Upgraded => {
            upgrade.request(Goal::Finalize, attempt, machines, now);
        }
        _ => {
            return Err(conflict(format!(
                "the upgrade to {} is {state}: see `corten upgrade status`",
                upgrade.label()
            )));
        }
    }
    Ok(())
}
