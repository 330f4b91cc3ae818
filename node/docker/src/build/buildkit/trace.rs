//! Progress in BuildKit's format, in which a step is a vertex.

use bollard_buildkit_proto::google::protobuf;
use bollard_buildkit_proto::moby::buildkit::v1::{StatusResponse, Vertex, VertexLog, VertexStatus, VertexWarning};
use corten_base::{Clock, Random, Timestamp};
use corten_build::{Event, Outcome};

use crate::build::progress::{Update, warning_text};
use crate::daemon::Daemon;
use crate::ids;

pub(in crate::build) struct Trace {
    clock: Clock,
    random: Random,
    /// Step IDs and their vertices, in the order of their starts.
    running: Vec<(String, Vertex)>,
    /// Digest of the latest vertex.
    latest: String,
}

impl Trace {
    pub(in crate::build) fn new(daemon: &Daemon) -> Self {
        let (clock, random) = (daemon.config.clock.clone(), daemon.config.random.clone());
        Self { clock, random, running: Vec::new(), latest: String::new() }
    }

    pub(in crate::build) fn update(&mut self, update: Update) -> Option<StatusResponse> {
        let (mut response, now) = (StatusResponse::default(), timestamp(self.clock.now()));
        match update {
            Update::Event(Event::Started(step)) if step.is_metadata => return None,
            Update::Event(Event::Started(step)) => {
                // Clients show several builds together, and merge the vertices that have the same digest.
                self.latest = format!("sha256:{}", ids::generate(&self.random));
                let vertex = Vertex { digest: self.latest.clone(), name: step.name, started: now, ..Vertex::default() };
                response.vertexes.push(vertex.clone());
                self.running.push((step.id, vertex));
            }
            Update::Event(Event::Log { step, is_stderr, data }) => {
                let vertex = self.running.iter().find(|(id, _)| *id == step)?.1.digest.clone();
                response.logs.push(VertexLog { vertex, timestamp: now, stream: 1 + i64::from(is_stderr), msg: data });
            }
            Update::Event(Event::Finished { step, outcome }) => {
                let (_, vertex) = self.running.remove(self.running.iter().position(|(id, _)| *id == step)?);
                let cached = outcome == Outcome::Cached;
                let error = if let Outcome::Failed(message) = outcome { message } else { String::new() };
                response.vertexes.push(Vertex { completed: now, cached, error, ..vertex });
            }
            Update::Event(Event::Warning { message, location }) => response.warnings.push(VertexWarning {
                vertex: self.latest.clone(),
                level: 1,
                short: warning_text(&message, location.as_ref()).into_bytes(),
                ..VertexWarning::default()
            }),
            Update::Detail(id, bytes) => {
                let (_, vertex) = self.running.last()?;
                response.statuses.push(VertexStatus {
                    id,
                    vertex: vertex.digest.clone(),
                    current: bytes.cast_signed(),
                    timestamp: now,
                    started: vertex.started,
                    completed: now,
                    ..VertexStatus::default()
                });
            }
        }
        Some(response)
    }
}

pub(super) fn timestamp(time: Timestamp) -> Option<protobuf::Timestamp> {
    Some(protobuf::Timestamp { seconds: time.as_second(), nanos: time.subsec_nanosecond() })
}
