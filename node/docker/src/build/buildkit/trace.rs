//! Progress in BuildKit's format, in which a step is a vertex.

use bollard_buildkit_proto::google::protobuf;
use bollard_buildkit_proto::moby::buildkit::v1::{StatusResponse, Vertex, VertexLog, VertexStatus, VertexWarning};
use corten_base::{Clock, Random, Timestamp};
use corten_build::{Event, Outcome};

use crate::build::progress::{Update, warning_text};
use crate::config::Config;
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
    pub(in crate::build) fn new(config: &Config) -> Self {
        let (clock, random) = (config.clock.clone(), config.random.clone());
        Self { clock, random, running: Vec::new(), latest: String::new() }
    }

    pub(in crate::build) fn update(&mut self, update: Update) -> Option<StatusResponse> {
        let (mut response, now) = (StatusResponse::default(), timestamp(self.clock.now()));
        match update {
            Update::Event(Event::Started(step)) if step.is_metadata => return None,
            Update::Event(Event::StageStored { .. }) => return None,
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
            Update::Transferred { context, bytes } => {
                let prefixes = [format!("[context {context}]"), "[internal] load build ".to_owned()];
                let find = |prefix: &String| self.running.iter().find(|(_, vertex)| vertex.name.starts_with(prefix));
                let (_, vertex) = prefixes.iter().find_map(find)?;
                let status = completed(&vertex.digest, format!("transferring {context}:"), now);
                response.statuses.push(VertexStatus {
                    current: bytes.cast_signed(),
                    started: vertex.started,
                    ..status
                });
            }
            // Scripts look for these words in the output of `docker build`.
            Update::Stored { id, tags } => {
                let names = tags.iter().map(|tag| format!("naming to {tag}"));
                let texts = [format!("writing image {id}")].into_iter().chain(names);
                response.statuses = texts.map(|text| completed(&self.latest, text, now)).collect();
            }
        }
        Some(response)
    }
}

/// Returns a finished part of a vertex.
fn completed(vertex: &str, id: String, now: Option<protobuf::Timestamp>) -> VertexStatus {
    VertexStatus {
        id,
        vertex: vertex.to_owned(),
        timestamp: now,
        started: now,
        completed: now,
        ..VertexStatus::default()
    }
}

pub(super) fn timestamp(time: Timestamp) -> Option<protobuf::Timestamp> {
    Some(protobuf::Timestamp { seconds: time.as_second(), nanos: time.subsec_nanosecond() })
}
