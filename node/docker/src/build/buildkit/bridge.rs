//! BuildKit's service `LLBBridge`, with which a client drives its build.

use std::collections::BTreeMap;
use std::sync::Arc;

use bollard_buildkit_proto::moby::buildkit::v1::apicaps::ApiCap;
use bollard_buildkit_proto::moby::buildkit::v1::frontend::{
    self as gateway, PongResponse, Ref, ReturnRequest, SolveRequest, SolveResponse,
};
use bollard_buildkit_proto::pb::{Definition, Input, Op, OpMetadata, SourceOp, op};
use corten_build::Built;
use prost::Message;
use sha2::{Digest, Sha256};
use tonic::Status;

use super::frontend::Solved;
use super::{control, frontend, status};
use crate::build::Builds;

const GATEWAY_CAPABILITIES: [&str; 8] = [
    "solve.base",
    "return",
    "returnmap",
    "proto.refarray",
    "reference.output",
    "frontend.inputs",
    "gateway.solve.evaluate",
    "gateway.evaluate",
];
const LLB_CAPABILITIES: [&str; 2] = ["exporter.multiple", "gc.freespacefilter"];
/// A source with this prefix stands for the result of the build whose ID follows.
const RESULT_PREFIX: &str = "corten-build://";

pub(super) fn ping(builds: &Builds) -> PongResponse {
    let enabled = |id: &str| ApiCap { id: id.to_owned(), enabled: true, ..ApiCap::default() };
    PongResponse {
        frontend_api_caps: GATEWAY_CAPABILITIES.map(enabled).into(),
        llb_caps: LLB_CAPABILITIES.map(enabled).into(),
        workers: control::workers(builds).record,
    }
}

/// Builds the Dockerfile, and returns a reference to the result.
pub(super) async fn solve(builds: Arc<Builds>, id: String, request: SolveRequest) -> Result<SolveResponse, Status> {
    if request.frontend.is_empty() {
        return Err(frontend::llb_unsupported().into());
    }
    let solve = control::find(&builds, &id).await?;
    let inputs = request.frontend_inputs.iter();
    let inputs: BTreeMap<_, _> =
        inputs.filter_map(|(name, input)| Some((name.clone(), result_of(&builds, input)?))).collect();
    let built = Box::pin(frontend::run(&builds, &solve, &request.frontend, &request.frontend_opt, &inputs));
    let built = solve.done.run_until_cancelled(built).await.ok_or_else(|| Status::cancelled("context canceled"))??;
    let result = match built {
        Solved::Built(built) => gateway::Result {
            metadata: [("containerimage.config".to_owned(), built.config.to_vec())].into(),
            result: Some(gateway::result::Result::Ref(Ref { def: Some(definition(&id)), id })),
            ..gateway::Result::default()
        },
        Solved::Checked(metadata) => gateway::Result { metadata, ..gateway::Result::default() },
    };
    Ok(SolveResponse { result: Some(result), ..SolveResponse::default() })
}

/// `LLBBridge/Return`: lets `Control/Solve` export the result, or fail with the client's error.
pub(super) async fn finish(builds: Arc<Builds>, id: String, request: ReturnRequest) -> Result<(), Status> {
    let sender = control::find(&builds, &id).await?.returned.lock().take();
    let sender = sender.ok_or_else(|| Status::failed_precondition("gateway result is already set"))?;
    let _ = sender.send(request.error.map_or(Ok(()), |error| Err(status::from_message(error))));
    Ok(())
}

/// Returns LLB that stands for a build's result. The client passes it to the builds that use the result as a context.
fn definition(id: &str) -> Definition {
    let identifier = format!("{RESULT_PREFIX}{id}");
    let source = Op { op: Some(op::Op::Source(SourceOp { identifier, ..SourceOp::default() })), ..Op::default() };
    let digest = format!("sha256:{}", hex::encode(Sha256::digest(source.encode_to_vec())));
    let terminal = Op { inputs: vec![Input { digest: digest.clone(), index: 0 }], ..Op::default() };
    let metadata = [(digest, OpMetadata::default())].into();
    Definition { def: vec![source.encode_to_vec(), terminal.encode_to_vec()], metadata, source: None }
}

fn result_of(builds: &Builds, definition: &Definition) -> Option<Built> {
    let [source, _terminal] = definition.def.as_slice() else { return None };
    let op::Op::Source(source) = Op::decode(source.as_slice()).ok()?.op? else { return None };
    builds.solves.get(source.identifier.strip_prefix(RESULT_PREFIX)?)?.built.lock().clone()
}
