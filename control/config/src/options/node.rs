//! The options of a node's registration and resources, with the kubelet's names and syntax. Empty list items of
//! resources are ignored, so an empty list disables a default.

use std::time::Duration;

use anyhow::{bail, ensure};
use corten_api::node_network::SITE_LABEL;
use corten_api::node_registration::Registration;
use corten_node_settings::{self as settings, CpuPolicy, Eviction, ImageGcPolicy, MemoryQos, NodeSettings, Threshold};

use super::{CpuManagerPolicy, MemoryReservationPolicy, Options};

impl Options {
    /// Returns the settings with which the machine creates its Node.
    #[must_use]
    pub fn registration(&self) -> Registration {
        let site = self.node_site.iter().map(|site| (SITE_LABEL.to_owned(), site.clone()));
        Registration {
            labels: self.node_label.iter().cloned().chain(site).collect(),
            taints: self.node_taint.clone(),
            provider_id: self.provider_id.clone(),
            has_cloud_provider: self.cloud_provider.is_some(),
        }
    }

    /// Fails if the API server would refuse the Node, or if a label would bypass the checks of its own option.
    pub(super) fn check_registration(&self) -> anyhow::Result<()> {
        ensure!(
            self.node_label.iter().all(|(key, _)| key != SITE_LABEL),
            "--node-label has {SITE_LABEL}: use --node-site"
        );
        for (index, taint) in self.node_taint.iter().enumerate() {
            let (key, effect) = (&taint.key, &taint.effect);
            let is_first = self.node_taint[..index].iter().all(|other| other.key != *key || other.effect != *effect);
            ensure!(is_first, "--node-taint has {key}:{effect} twice: remove one");
        }
        Ok(())
    }

    /// Fails if a new node would have fewer addresses than `max-pods`. An existing one may have a larger pod CIDR.
    pub fn check_max_pods(&self) -> anyhow::Result<()> {
        let mask_size = self.node_cidr_mask_size;
        let addresses = settings::pod_addresses(mask_size);
        if let Some(requested) = self.max_pods.filter(|requested| *requested > addresses) {
            bail!(
                "--max-pods {requested}: with --node-cidr-mask-size {mask_size} a node has {addresses} addresses for pods"
            );
        }
        Ok(())
    }

    /// Returns the agent's resource and eviction settings.
    pub fn node_settings(&self) -> anyhow::Result<NodeSettings> {
        let soft: Vec<Threshold> = self.eviction_soft.iter().copied().flatten().collect();
        let graces = self.eviction_soft_grace_period.iter().copied().flatten().collect();
        let grace = u64::try_from(self.eviction_max_pod_grace_period).ok();
        let defaults = NodeSettings::default();
        let images = ImageGcPolicy { min_age: self.minimum_image_ttl_duration, ..ImageGcPolicy::default() };
        let settings = NodeSettings {
            max_pods: self.max_pods.unwrap_or(defaults.max_pods),
            pod_max_pids: Some(self.pod_max_pids).filter(|limit| *limit > 0),
            kube_reserved: self.kube_reserved.iter().flatten().cloned().collect(),
            system_reserved: self.system_reserved.iter().flatten().cloned().collect(),
            reserved_cpus: self.reserved_cpus.clone(),
            cpu_policy: match self.cpu_manager_policy {
                CpuManagerPolicy::None => CpuPolicy::None,
                CpuManagerPolicy::Static => CpuPolicy::Static,
            },
            memory_qos: MemoryQos {
                throttling: self.memory_throttling_factor,
                reserve: self.memory_reservation_policy == MemoryReservationPolicy::Tiered,
            },
            eviction: Eviction {
                hard: match &self.eviction_hard {
                    Some(hard) => hard.iter().copied().flatten().collect(),
                    None => defaults.eviction.hard,
                },
                soft: settings::soft_thresholds(&soft, &graces).map_err(anyhow::Error::msg)?,
                max_pod_grace: grace.map(Duration::from_secs),
                minimum_reclaim: self.eviction_minimum_reclaim.iter().copied().flatten().collect(),
                transition: self.eviction_pressure_transition_period,
            },
            images: images.with_thresholds(self.image_gc_high_threshold, self.image_gc_low_threshold),
            log_archive_size: self.log_archive_size,
            metrics_history_bytes: self.metrics_history_size,
        };
        settings.check().map_err(anyhow::Error::msg)?;
        Ok(settings)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn settings(words: &str) -> Result<NodeSettings, String> {
        let words = std::iter::once("corten").chain(words.split_whitespace());
        let options = Options::try_parse_from(words).map_err(|error| error.to_string())?;
        options.check_max_pods().and_then(|()| options.node_settings()).map_err(|error| error.to_string())
    }

    #[test]
    fn defaults_match_the_node_settings() {
        assert_eq!(settings(""), Ok(NodeSettings::default()));
    }

    #[test]
    fn errors_name_the_invalid_option() {
        for (words, expected) in [
            ("--eviction-hard memory<1Gi", "memory.available, nodefs.available"),
            ("--eviction-soft memory.available<1Gi", "--eviction-soft-grace-period"),
            ("--kube-reserved gpu=1", "\"gpu\" cannot be reserved"),
            ("--cpu-manager-policy static", "--reserved-cpus"),
            ("--reserved-cpus 3-1", "\"3-1\" is not a CPU number"),
            ("--container-log-max-size 1", "at least 64Ki"),
            ("--container-log-max-files 1", "1 is not in 2.."),
            ("--metrics-history-size 64", "0 or at least 1Mi"),
            ("--log-archive-size 500", "0 disables the archive"),
            ("--max-pods 300", "253 addresses for pods"),
            ("--memory-throttling-factor 1.1", "at most 1"),
        ] {
            let error = settings(words).expect_err("it is wrong");
            assert!(error.contains(expected), "{words}: {error}");
        }
        let fine = "--eviction-hard memory.available<1Gi,nodefs.available<15% --eviction-soft memory.available<2Gi \
                    --eviction-soft-grace-period memory.available=1m30s --cpu-manager-policy static --kube-reserved cpu=1";
        let fine = settings(fine).expect("it is right");
        assert_eq!((fine.eviction.hard.len(), fine.eviction.soft.len()), (2, 1));
    }

    #[test]
    fn common_kubelet_options_are_accepted() {
        let empty = Options::try_parse_from(["corten", "--eviction-hard=", "--kube-reserved="]).expect("it is right");
        let empty = empty.node_settings().expect("it is right");
        assert!(empty.eviction.hard.is_empty() && empty.kube_reserved.is_empty());
        let off = "--eviction-hard imagefs.available<0%,nodefs.available<100%,memory.available<1Gi, \
                   --eviction-minimum-reclaim nodefs.available=0,imagefs.available=2Gi \
                   --eviction-max-pod-grace-period -1 --eviction-pressure-transition-period 0 --pod-max-pids 1000 \
                   --system-reserved pid=100 --memory-throttling-factor 0.9 --memory-reservation-policy TieredReservation";
        let off = settings(off).expect("it is right");
        assert_eq!(off.memory_qos, MemoryQos { throttling: Some(0.9), reserve: true });
        assert_eq!((off.eviction.hard.len(), off.eviction.minimum_reclaim.len()), (1, 2));
        assert_eq!((off.eviction.max_pod_grace, off.eviction.transition), (None, Duration::ZERO));
        assert_eq!((off.pod_max_pids, off.system_reserved.len()), (Some(1000), 1));
    }
}
