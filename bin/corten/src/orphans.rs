//! The pods and Docker containers that run although the cluster process is gone.

use std::fmt;

use anyhow::Context;
use serde::Serialize;

use crate::settings::Settings;

/// Their numbers. As text, a clause such as "2 pods still run".
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Orphans {
    #[serde(rename = "orphanedPods", skip_serializing_if = "is_zero")]
    pub(crate) pods: usize,
    #[serde(rename = "orphanedContainers", skip_serializing_if = "is_zero")]
    pub(crate) containers: usize,
}

impl Orphans {
    pub(crate) fn count(settings: &Settings) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let pods = match &settings.foreign_runtime {
                Some(external) => {
                    corten_cri::running_pods(&external.socket, &settings.owner()).await.with_context(|| {
                        format!("cannot list the cluster's running pods at {}", external.socket.display())
                    })?
                }
                None => {
                    corten_runtime::running_pods(&settings.engine()).await
                        + corten_runtime::running_pods(&settings.cri_engine()).await
                }
            };
            // Each running Docker container is a pod of its engine.
            Ok(Self { pods, containers: corten_runtime::running_pods(&settings.docker().engine).await })
        })
    }

    pub(crate) fn is_empty(self) -> bool {
        self.pods + self.containers == 0
    }
}

impl fmt::Display for Orphans {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [(self.pods, "pod"), (self.containers, "Docker container")];
        let phrase = |(count, noun)| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
        let subjects: Vec<String> = counts.into_iter().filter(|(count, _)| *count > 0).map(phrase).collect();
        write!(f, "{} still {}", subjects.join(" and "), if self.pods + self.containers == 1 { "runs" } else { "run" })
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
fn is_zero(count: &usize) -> bool {
    *count == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_containers_are_not_called_pods() {
        let text = |pods, containers| Orphans { pods, containers }.to_string();
        assert_eq!(text(1, 0), "1 pod still runs");
        assert_eq!(text(0, 2), "2 Docker containers still run");
        assert_eq!(text(2, 1), "2 pods and 1 Docker container still run");
    }
}
