//! Plugin registration tests with real sockets.

use corten_grpc::registration::RegistrationStatusResponse;
use corten_grpc::registration::registration_server::{Registration, RegistrationServer};
use corten_grpc::tonic::transport::Server;
use corten_grpc::tonic::{Request, Response, Status};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio_util::task::AbortOnDropHandle;

use super::*;

struct FakePlugin {
    kind: &'static str,
    name: &'static str,
    statuses: UnboundedSender<String>,
}

#[async_trait]
impl Registration for FakePlugin {
    async fn get_info(&self, _: Request<InfoRequest>) -> Result<Response<PluginInfo>, Status> {
        let (kind, name) = (self.kind.to_owned(), self.name.to_owned());
        Ok(Response::new(PluginInfo { r#type: kind, name, ..PluginInfo::default() }))
    }

    async fn notify_registration_status(
        &self,
        status: Request<RegistrationStatus>,
    ) -> Result<Response<RegistrationStatusResponse>, Status> {
        let _ = self.statuses.send(status.into_inner().error);
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}

/// Records registrations and deregistrations.
struct RecordingHandler(UnboundedSender<String>);

#[async_trait]
impl Handler for RecordingHandler {
    fn kind(&self) -> &'static str {
        "Test"
    }

    async fn register(&self, plugin: &Plugin) -> Result<(), String> {
        let _ = self.0.send(format!("+{}", plugin.name));
        Ok(())
    }

    async fn deregister(&self, plugin: &Plugin) {
        let _ = self.0.send(format!("-{}", plugin.name));
    }
}

async fn next(lines: &mut UnboundedReceiver<String>) -> String {
    let line = tokio::time::timeout(Duration::from_secs(30), lines.recv()).await;
    line.expect("in time").expect("a line")
}

#[tokio::test]
async fn plugins_are_registered_replaced_and_deregistered() {
    let dir = tempfile::tempdir().expect("a directory");
    kubelet_dir::create_dirs(dir.path()).expect("created");
    let directory = dir.path().join(REGISTRY);
    let (statuses, mut errors) = unbounded_channel();
    let serve = |file: &str, kind, name, statuses: &UnboundedSender<String>| {
        let incoming = corten_grpc::listen(&directory.join(file)).expect("a socket");
        let service = RegistrationServer::new(FakePlugin { kind, name, statuses: statuses.clone() });
        let serving = Server::builder().add_service(service).serve_with_incoming(incoming);
        AbortOnDropHandle::new(tokio::spawn(serving))
    };
    let (sender, mut calls) = unbounded_channel();
    let registry = Registry::new(dir.path(), vec![Arc::new(RecordingHandler(sender))]);
    let running = AbortOnDropHandle::new(tokio::spawn(async move { registry.run().await }));

    let _first = serve("a.sock", "Test", "first", &statuses);
    assert_eq!([next(&mut calls).await, next(&mut errors).await], ["+first", ""]);
    let _second = serve("a.sock", "Test", "second", &statuses);
    assert_eq!([next(&mut calls).await, next(&mut calls).await], ["-first", "+second"], "one after the other");
    assert_eq!(next(&mut errors).await, "");
    std::fs::remove_file(directory.join("a.sock")).expect("removed");
    assert_eq!(next(&mut calls).await, "-second");

    // This registration is retried, so its errors have a channel of their own.
    let (refusals, mut refused) = unbounded_channel();
    let _strange = serve("b.sock", "Other", "strange", &refusals);
    let why = next(&mut refused).await;
    assert!(why.contains("no handler registered for plugin type: Other"), "{why}");

    let _last = serve("c.sock", "Test", "last", &statuses);
    assert_eq!([next(&mut calls).await, next(&mut errors).await], ["+last", ""]);
    std::fs::create_dir_all(directory.join("of/its")).expect("created");
    let _nested = serve("of/its/own.sock", "Test", "inner", &statuses);
    assert_eq!([next(&mut calls).await, next(&mut errors).await], ["+inner", ""]);
    drop(running);
    assert_eq!(calls.recv().await, None, "stopping the node deregisters no plugin");
}
