//! LRU cache of the images that this node pulled for its tasks. Images that are in use, or were added by anyone else,
//! are never evicted.

use std::collections::BTreeSet;
use std::path::Path;

use bollard::errors::Error;
use bollard::models::{ImageInspect, ImageSummary};
use bollard::query_parameters::InspectImageOptions;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_sorted::{Order as _, SortedMap};

use super::client::{RuntimeClient, is_missing};
use super::image;
use super::own_tags::OwnTags;
use super::state_file::StateFile;

/// Name of the cache index in the executors' directory.
const FILE: &str = "images";

/// A cached image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Row {
    /// The image ID. The name may since have moved to another image.
    id: String,
    /// Size, including layers shared with other images.
    bytes: u64,
    /// Sequence number of the last use.
    used: u64,
}

/// The cached images, by name.
#[derive(Debug)]
pub(super) struct ImageCache {
    file: StateFile,
    max_bytes: u64,
    rows: Mutex<SortedMap<String, Row>>,
    /// Reference counts of images from which a container is about to be created.
    pinned: Mutex<SortedMap<String, u32>>,
    /// The IDs of images that this node keeps for its jobs, although no container may use them.
    needed: Mutex<BTreeSet<String>>,
    /// Locked while an image is removed.
    removing: tokio::sync::Mutex<()>,
}

/// Protects an image from eviction until its container exists. The container then protects it.
#[derive(Debug)]
pub(super) struct ImagePin<'a> {
    cache: &'a ImageCache,
    name: String,
}

impl Drop for ImagePin<'_> {
    fn drop(&mut self) {
        let mut pinned = self.cache.pinned.lock();
        if let Some(count) = pinned.get_mut(&self.name) {
            *count -= 1;
            if *count == 0 {
                pinned.remove(&self.name);
            }
        }
    }
}

/// The next use number. A counter is used because the clock can be changed.
fn next(rows: &SortedMap<String, Row>) -> u64 {
    let last = rows.values().map(|row| row.used).max();
    last.map_or(0, |last| last.saturating_add(1))
}

impl ImageCache {
    /// Loads the index. At most `bound` bytes of unused images are retained.
    pub(super) fn open(dir: &Path, max_bytes: u64) -> Self {
        let file = StateFile::new(dir, FILE);
        // If the index is lost, its images stay in the runtime as if a user had added them.
        let rows = file.read();
        Self {
            file,
            max_bytes,
            rows: Mutex::new(rows),
            pinned: Mutex::default(),
            needed: Mutex::default(),
            removing: tokio::sync::Mutex::default(),
        }
    }

    /// Marks an image as used and protects it from eviction until the guard is dropped.
    pub(super) async fn pin(&self, name: &str) -> ImagePin<'_> {
        *self.pinned.lock().entry(name.to_owned()).or_default() += 1;
        let pin = ImagePin {
            cache: self,
            name: name.to_owned(),
        };
        self.touch(name);
        // Wait for any removal in progress, so that the caller's lookup sees its result.
        drop(self.removing.lock().await);
        pin
    }

    fn touch(&self, name: &str) {
        let mut rows = self.rows.lock();
        let used = next(&rows);
        if let Some(row) = rows.get_mut(name) {
            row.used = used;
        }
    }

    /// Whether this node fetched the image that has this name.
    pub(super) fn contains(&self, name: &str, image: &ImageInspect) -> bool {
        let rows = self.rows.lock();
        let row = rows.get(name);
        row.is_some_and(|row| image.id.as_ref() == Some(&row.id))
    }

    /// Records a fetched image. `name` is its ID if it has no tag.
    pub(super) fn record(&self, name: &str, image: &ImageInspect) {
        let bytes = image.size.and_then(|size| u64::try_from(size).ok());
        let mut rows = self.rows.lock();
        let row = Row {
            id: image.id.clone().unwrap_or_default(),
            bytes: bytes.unwrap_or(0),
            used: next(&rows),
        };
        rows.remove(&row.id);
        // An image that has lost its name to the new one still takes space.
        if let Some(old) = rows.remove(name).filter(|old| old.id != row.id) {
            rows.insert(old.id.clone(), old);
        }
        rows.insert(name.to_owned(), row);
        drop(rows);
        self.save();
    }

    fn save(&self) {
        self.file.write(&*self.rows.lock());
    }

    /// Takes the sizes from the runtime's list. The containerd store counts unpacked layers only there.
    pub(super) fn update_sizes(&self, images: &[ImageSummary]) {
        for row in self.rows.lock().values_mut() {
            let listed = images.iter().find(|image| image.id == row.id);
            let bytes = listed.and_then(|image| u64::try_from(image.size).ok());
            row.bytes = bytes.unwrap_or(row.bytes);
        }
    }

    pub(super) fn set_needed(&self, ids: BTreeSet<String>) {
        *self.needed.lock() = ids;
    }

    /// The images that may be evicted, least recently used first.
    fn eviction_candidates(&self) -> Vec<(String, Row)> {
        let mut by_age = Vec::from_iter(self.rows.lock().clone());
        by_age.order_by_key(|(_, row)| row.used);
        let (pinned, needed) = (self.pinned.lock(), self.needed.lock());
        by_age.retain(|(name, row)| {
            !pinned.contains_key(name) && !pinned.contains_key(&row.id) && !needed.contains(&row.id)
        });
        by_age
    }

    fn is_too_large(&self) -> bool {
        self.rows.lock().values().map(|row| row.bytes).sum::<u64>() > self.max_bytes
    }

    /// Evicts unused images while they exceed the size limit, or the runtime's disk is nearly full.
    pub(super) async fn trim(&self, client: &RuntimeClient, own_tags: &OwnTags) {
        let mut changed = false;
        for (name, row) in self.eviction_candidates() {
            if !self.is_too_large() && !client.is_short_of_space() {
                break;
            }
            let _removing = self.removing.lock().await;
            if self.pinned.lock().contains_key(&name) {
                continue;
            }
            match remove(client, own_tags, &name, &row.id).await {
                Ok(()) => {
                    self.rows.lock().remove(&name);
                    changed = true;
                }
                // A container uses it.
                Err(Error::DockerResponseServerError {
                    status_code: 409, ..
                }) => {}
                Err(error) => tracing::debug!(image = %name, %error, "cannot remove image"),
            }
        }
        if changed {
            self.save();
        }
    }
}

/// Removes an image, unless its name now refers to another image.
async fn remove(
    client: &RuntimeClient,
    own_tags: &OwnTags,
    name: &str,
    id: &str,
) -> Result<(), Error> {
    let found = match client
        .docker
        .inspect_image(name, None::<InspectImageOptions>)
        .await
    {
        Ok(found) if found.id.as_deref() == Some(id) => found,
        Err(error) if !is_missing(&error) => return Err(error),
        _ => return Ok(()),
    };
    let tags = found.repo_tags.unwrap_or_default();
    // Removing by ID would also remove a tag that a user has added.
    if name == id && tags.iter().any(|tag| !own_tags.is_own(tag)) {
        return Ok(());
    }
    for tag in tags.iter().filter(|tag| own_tags.is_own(tag)) {
        image::remove(client, tag).await?;
    }
    image::remove(client, name).await?;
    tracing::info!(image = %name, "evicted unused image from the cache");
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn evicts_least_recently_used_images_except_pinned_ones() {
        let dir = tempfile::tempdir().unwrap();
        let image = |size| ImageInspect {
            id: Some("sha256:1".into()),
            size: Some(size),
            ..ImageInspect::default()
        };
        let image_cache = ImageCache::open(dir.path(), 100);
        for name in ["a:1", "b:1", "c:1"] {
            image_cache.record(name, &image(60));
        }
        let names = |image_cache: &ImageCache| -> Vec<String> {
            let eviction_candidates = image_cache.eviction_candidates().into_iter();
            eviction_candidates.map(|(name, _)| name).collect()
        };
        assert_eq!(names(&image_cache), ["a:1", "b:1", "c:1"]);
        let pin = image_cache.pin("a:1").await;
        assert_eq!(names(&image_cache), ["b:1", "c:1"]);
        drop(pin);
        // `a:1` is now the most recently used image.
        assert_eq!(names(&image_cache), ["b:1", "c:1", "a:1"]);
        image_cache.save();
        let again = ImageCache::open(dir.path(), 200);
        assert_eq!(*again.rows.lock(), *image_cache.rows.lock());
        assert!(image_cache.is_too_large() && !again.is_too_large());
        again.set_needed(["sha256:1".to_owned()].into());
        assert!(names(&again).is_empty());
    }

    #[test]
    fn an_image_that_lost_its_name_still_counts() {
        let dir = tempfile::tempdir().unwrap();
        let image = |id: &str| ImageInspect {
            id: Some(id.into()),
            size: Some(60),
            ..ImageInspect::default()
        };
        let image_cache = ImageCache::open(dir.path(), 100);
        image_cache.record("app:dev", &image("sha256:1"));
        image_cache.record("app:dev", &image("sha256:2"));
        assert!(image_cache.contains("app:dev", &image("sha256:2")));
        assert!(!image_cache.contains("app:dev", &image("sha256:1")));
        assert_eq!(image_cache.eviction_candidates()[0].0, "sha256:1");
    }
}
