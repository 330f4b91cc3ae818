//! Relays connections to a client's SSH agents.

use bollard_buildkit_proto::moby::sshforward::v1::{BytesMessage, CheckAgentRequest};
use futures::StreamExt;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio_util::io::ReaderStream;
use tonic::metadata::MetadataMap;

use super::Session;
use crate::error::{Error, Result};

impl Session {
    /// A client responds to an unknown ID with an error that has no specific code.
    pub(in crate::build) async fn has_ssh_agent(&self, id: &str) -> bool {
        let request = CheckAgentRequest { id: id.to_owned() };
        matches!(self.optional_call("/moby.sshforward.v1.SSH/CheckAgent", request).await, Ok(Some(())))
    }

    pub(in crate::build) async fn forward_ssh_agent(&self, id: &str, connection: UnixStream) -> Result<()> {
        let mut metadata = MetadataMap::new();
        let value = id.parse().map_err(|_| Error::bad_request(format!("invalid SSH agent ID {id:?}")))?;
        metadata.insert("buildkit.ssh.id", value);
        let (reader, mut writer) = connection.into_split();
        let requests = ReaderStream::new(reader).filter_map(|chunk| std::future::ready(chunk.ok()));
        let requests = requests.map(|chunk| BytesMessage { data: chunk.into() });
        let mut responses = self.call("/moby.sshforward.v1.SSH/ForwardAgent", metadata, requests).await?;
        while let Some(BytesMessage { data }) = responses.message().await? {
            writer.write_all(&data).await.map_err(Error::io("relay the response of an SSH agent"))?;
        }
        Ok(())
    }
}
