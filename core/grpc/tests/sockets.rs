//! Tests that calls over a Unix socket reach a server, including after a restart.

use std::path::Path;

use corten_grpc::registration::registration_client::RegistrationClient;
use corten_grpc::registration::registration_server::{Registration, RegistrationServer};
use corten_grpc::registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};
use corten_grpc::tonic::{Code, Request, Response, Status, async_trait, transport::Server};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

struct Plugin(&'static str);

#[async_trait]
impl Registration for Plugin {
    async fn get_info(&self, _: Request<InfoRequest>) -> Result<Response<PluginInfo>, Status> {
        Ok(Response::new(PluginInfo { name: self.0.to_owned(), ..PluginInfo::default() }))
    }

    async fn notify_registration_status(
        &self,
        _: Request<RegistrationStatus>,
    ) -> Result<Response<RegistrationStatusResponse>, Status> {
        Err(Status::permission_denied("no"))
    }
}

/// Serves until the token is cancelled. The task ends when all connections have closed.
fn serve(socket: &Path, name: &'static str) -> (CancellationToken, JoinHandle<()>) {
    let incoming = corten_grpc::listen(socket).unwrap();
    let stop = CancellationToken::new();
    let stopped = stop.clone().cancelled_owned();
    let server = Server::builder().add_service(RegistrationServer::new(Plugin(name)));
    let serving = tokio::spawn(async move { server.serve_with_incoming_shutdown(incoming, stopped).await.unwrap() });
    (stop, serving)
}

#[tokio::test]
async fn client_reconnects_after_a_server_restart() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("plugin.sock");
    let mut client = RegistrationClient::new(corten_grpc::connect(&socket));
    assert_eq!(client.get_info(InfoRequest {}).await.unwrap_err().code(), Code::Unavailable);

    let (stop, first) = serve(&socket, "first");
    assert_eq!(client.get_info(InfoRequest {}).await.unwrap().into_inner().name, "first");
    let refused = client.notify_registration_status(RegistrationStatus::default()).await.unwrap_err();
    assert_eq!((refused.code(), refused.message()), (Code::PermissionDenied, "no"));

    stop.cancel();
    first.await.unwrap();
    let _second = serve(&socket, "second");
    assert_eq!(client.get_info(InfoRequest {}).await.unwrap().into_inner().name, "second");
}
