//! Image garbage collection policy: least recently used first. Pure.
//!
//! Behaviour: pkg/kubelet/images/image_gc_manager.go of Kubernetes v1.36.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use corten_base::Timestamp;
use corten_node_settings::ImageGcPolicy;

use crate::ports::{FileSystem, Image};

/// How many bytes must be freed.
pub(super) fn bytes_to_free(disk: &FileSystem, settings: &ImageGcPolicy) -> u64 {
    let (threshold, target) = (settings.min_free.resolve(disk.size), settings.target_free.resolve(disk.size));
    if disk.available > threshold { 0 } else { target.saturating_sub(disk.available) }
}

/// When each image was first seen and last used, by id.
#[derive(Debug, Default)]
pub(super) struct ImageGc(HashMap<String, (Timestamp, Timestamp)>);

impl ImageGc {
    /// Selects the images to remove to free `bytes`. `used` holds the IDs of images in use.
    pub(super) fn select_for_removal(
        &mut self,
        all: &[Image],
        used: &BTreeSet<String>,
        now: Timestamp,
        min_age: Duration,
        bytes: u64,
    ) -> Vec<String> {
        let is_used = |image: &Image| image.pinned || used.contains(&image.id);
        self.0.retain(|id, _| all.iter().any(|image| image.id == *id));
        for image in all {
            let times = self.0.entry(image.id.clone()).or_insert((now, Timestamp::UNIX_EPOCH));
            if is_used(image) {
                times.1 = now;
            }
        }
        let old = |seen: Timestamp| Duration::try_from(now.duration_since(seen)).unwrap_or_default() >= min_age;
        let tracked = all.iter().filter_map(|image| Some((self.0.get(&image.id)?, image)));
        let mut idle: Vec<_> = tracked.filter(|((seen, _), image)| !is_used(image) && old(*seen)).collect();
        idle.sort_by_key(|((seen, last_used), image)| (*last_used, *seen, &image.id));
        let mut freed = 0;
        let enough = |(_, image): &(_, &Image)| {
            let more = freed < bytes;
            freed += image.size;
            more
        };
        idle.into_iter().take_while(enough).map(|(_, image)| image.id.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collection_starts_when_the_disk_is_nearly_full() {
        let disk = |available| FileSystem { size: 1000, available, inodes: 0, free_inodes: 0 };
        assert_eq!(
            [500, 151, 150, 0].map(|available| bytes_to_free(&disk(available), &ImageGcPolicy::default())),
            [0, 0, 50, 200]
        );
    }

    #[test]
    fn least_recently_used_images_are_removed_first() {
        let at = |second| Timestamp::from_second(second).expect("a time");
        let image = |id: &str| Image { id: id.to_owned(), size: 100, ..Image::default() };
        let mut all = ["a", "b", "c", "d"].map(image);
        let used = |ids: &[&str]| ids.iter().map(|&id| id.to_owned()).collect::<BTreeSet<_>>();
        let (mut images, age) = (ImageGc::default(), Duration::from_secs(120));
        assert!(images.select_for_removal(&all[..3], &used(&["a"]), at(1000), age, 999).is_empty(), "they are too new");
        images.select_for_removal(&all[..3], &used(&["b"]), at(1060), age, 0);
        // d is new; c was never used, a longer ago than b.
        assert_eq!(images.select_for_removal(&all, &used(&[]), at(1120), age, 150), ["c", "a"]);
        assert_eq!(images.select_for_removal(&all, &used(&["c"]), at(1120), age, 999), ["a", "b"]);
        all[0].pinned = true;
        assert_eq!(
            images.select_for_removal(&all, &used(&["c"]), at(1120), age, 100),
            ["b"],
            "a pinned image is skipped"
        );
    }
}
