//! A node's named resources, and the devices and variables that each task gets. The engine assigns the items.

mod declaration;
mod detect;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use starling_runner::isolation::can_mount;
use starling_runner::{Launch, items};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{Container, DeviceRequest};

pub use declaration::{Declaration, DeclarationError};

/// The resource of NVIDIA cards.
const GPU: &str = "gpu";
/// The resource of other cards. It has its own name, so that a CUDA job is not placed on integrated graphics.
const DRI: &str = "dri";
/// The variable that selects the cards of a CUDA program.
const CUDA_DEVICES: &str = "CUDA_VISIBLE_DEVICES";
/// The variable that selects the cards that the NVIDIA Container Toolkit adds to a container.
const TOOLKIT_DEVICES: &str = "NVIDIA_VISIBLE_DEVICES";

/// The named resources of a node.
#[derive(Clone, Debug, Default)]
pub struct Devices {
    items: Vec<Item>,
    /// Whether process tasks can get their own view of the device files.
    can_restrict: bool,
}

#[derive(Clone, Debug, Default)]
struct Item {
    /// The name of its resource. `None` for a detected card that a declaration omits.
    resource: Option<String>,
    id: String,
    /// Whether it was declared, and is therefore only for the task that it is assigned to.
    is_declared: bool,
    files: Vec<PathBuf>,
    /// A device file that the item needs, but shares with other items.
    shared_file: Option<PathBuf>,
    is_nvidia: bool,
    uuid: Option<String>,
}

/// A container's settings name a declared device that is not assigned to it.
#[derive(Debug, thiserror::Error)]
#[error(
    "`{key}` selects a device that this node declares as the resource `{resource}`; use `resources = {{ {resource} = 1 }}` instead"
)]
pub(crate) struct ReservedError {
    key: &'static str,
    resource: String,
}

/// Resolves symbolic links, such as those in `/dev/serial/by-id`, if the file exists.
fn resolved(file: &Path) -> PathBuf {
    file.canonicalize().unwrap_or_else(|_| file.to_owned())
}

impl Item {
    fn has_file(&self, file: &Path) -> bool {
        let file = resolved(file);
        self.files.iter().any(|own| resolved(own) == file)
    }

    /// Whether an ID in a declaration of `resource` refers to this detected card.
    fn matches(&self, resource: &str, id: &str) -> bool {
        (id.starts_with('/') && self.has_file(Path::new(id)))
            || self.uuid.as_deref() == Some(id)
            || (resource == GPU && self.is_nvidia && self.id == id)
    }

    /// Whether CUDA can select the item. A `gpu` without a device file is a card that was not detected, as under WSL.
    fn is_cuda(&self) -> bool {
        self.is_nvidia || (self.resource.as_deref() == Some(GPU) && self.files.is_empty())
    }
}

impl Devices {
    /// Combines the declared resources with the cards that are detected below `root`, which is `/` except in tests. A
    /// declaration replaces the detected resource of its name, and takes the cards that it lists from any other.
    pub fn new(declarations: &[Declaration], root: &Path) -> Result<Self, DeclarationError> {
        let (nvidia, others) = detect::detect(root);
        let mut detected = Vec::new();
        for (name, cards) in [(GPU, nvidia), (DRI, others)] {
            let is_replaced = declarations.iter().any(|it| it.name == name);
            let resource = (!is_replaced).then(|| name.to_owned());
            detected.extend(cards.into_iter().map(|card| Item {
                resource: resource.clone(),
                ..card
            }));
        }
        let mut items: Vec<Item> = Vec::new();
        for Declaration { name, ids } in declarations {
            for id in ids {
                let card = detected.iter().find(|card| card.matches(name, id)).cloned();
                let files = id.starts_with('/').then(|| id.into()).into_iter().collect();
                let item = Item {
                    resource: Some(name.clone()),
                    id: id.clone(),
                    is_declared: true,
                    ..card.unwrap_or_else(|| Item {
                        files,
                        ..Item::default()
                    })
                };
                let is_same = |other: &Item| {
                    (&other.resource, &other.id) == (&item.resource, &item.id)
                        || item.files.iter().any(|file| other.has_file(file))
                };
                if items.iter().any(is_same) {
                    return Err(DeclarationError::Duplicate(id.clone()));
                }
                items.push(item);
            }
        }
        detected.retain(|card| !items.iter().any(|item| item.files == card.files));
        items.extend(detected);
        let can_restrict = can_mount();
        if !can_restrict
            && items
                .iter()
                .any(|item| item.is_declared && !item.files.is_empty())
        {
            tracing::warn!(
                "process tasks can open devices that are not assigned to them; to prevent that, run the daemon as root"
            );
        }
        Ok(Self {
            items,
            can_restrict,
        })
    }

    /// The node labels that publish the resources.
    pub fn labels(&self) -> BTreeMap<String, String> {
        let mut resources: SortedMap<&str, Vec<String>> = SortedMap::new();
        for item in &self.items {
            if let Some(name) = &item.resource {
                resources.entry(name).or_default().push(item.id.clone());
            }
        }
        let labels = resources.into_iter();
        labels
            .flat_map(|(name, ids)| items::labels(name, &ids))
            .collect()
    }

    /// Gives a process or container the devices of its items, and withholds those of the others.
    pub(crate) fn apply(&self, launch: &mut Launch) -> Result<(), ReservedError> {
        let assigned = &launch.isolation.items;
        let ids_of = |item: &Item| assigned.get(item.resource.as_ref()?);
        let is_own = |item: &&Item| ids_of(item).is_some_and(|ids| ids.contains(&item.id));
        let (own, mut denied): (Vec<&Item>, Vec<&Item>) = self.items.iter().partition(is_own);
        let cards: Vec<&Item> = own.iter().copied().filter(|item| item.is_cuda()).collect();
        // A task keeps its access to detected devices unless it requests one of their kind.
        denied.retain(|item| {
            item.is_declared || ids_of(item).is_some() || (item.is_nvidia && !cards.is_empty())
        });
        let files = own
            .iter()
            .flat_map(|item| item.files.iter().chain(&item.shared_file));
        let files: SortedSet<PathBuf> = files.cloned().collect();
        let selects_cards = !cards.is_empty() || denied.iter().any(|item| item.is_cuda());
        let mut set = |key: &str, value: String| launch.env.insert(key.to_owned(), value);
        // A UUID selects the same card whichever cards are visible. An index counts only the visible ones.
        let names = |is_renumbered: bool| -> Vec<String> {
            let name = |(index, card): (usize, &&Item)| match &card.uuid {
                Some(uuid) => uuid.clone(),
                None if is_renumbered => index.to_string(),
                None => card.id.clone(),
            };
            cards.iter().enumerate().map(name).collect()
        };
        let are_detected = cards.iter().all(|card| card.is_nvidia);
        // Steps in containers get no items.
        let all: Vec<&Item> = self.items.iter().collect();
        for step in &mut launch.steps {
            if let Some(container) = &step.container {
                check_container(container, &all, false)?;
                if selects_cards {
                    step.env
                        .insert(TOOLKIT_DEVICES.to_owned(), "void".to_owned());
                }
            }
        }
        if let Some(container) = &mut launch.container {
            check_container(container, &denied, !cards.is_empty())?;
            if !cards.is_empty() {
                set(CUDA_DEVICES, names(true).join(","));
                set(TOOLKIT_DEVICES, names(false).join(","));
                if are_detected {
                    request_cards(container, names(false));
                }
            } else if selects_cards {
                // CUDA images select all cards, which takes effect if `nvidia` is the default runtime.
                set(TOOLKIT_DEVICES, "void".to_owned());
            }
            launch.isolation.devices = files.into_iter().collect();
            return Ok(());
        }
        if selects_cards {
            set(
                CUDA_DEVICES,
                names(self.can_restrict && are_detected).join(","),
            );
            set("CUDA_DEVICE_ORDER", "PCI_BUS_ID".to_owned());
        }
        if self.can_restrict {
            launch.isolation.devices = files.into_iter().collect();
            launch.isolation.denied_devices =
                denied.iter().flat_map(|item| item.files.clone()).collect();
        }
        Ok(())
    }
}

fn is_for_cards(request: &DeviceRequest) -> bool {
    request.driver == "nvidia"
        || request
            .capabilities
            .iter()
            .any(|capability| capability == GPU)
        || request.ids.iter().any(|id| id.starts_with("nvidia.com/"))
}

/// Refuses the settings by which a container would get one of the `denied` items.
fn check_container(
    container: &Container,
    denied: &[&Item],
    has_cards: bool,
) -> Result<(), ReservedError> {
    let runtime = &container.runtime;
    let paths = runtime
        .devices
        .iter()
        .filter_map(|text| text.split(':').next());
    let paths: Vec<PathBuf> = paths.map(|path| resolved(Path::new(path))).collect();
    let requests_cards = !has_cards && runtime.options.device_requests.iter().any(is_for_cards);
    for item in denied.iter().filter(|item| item.is_declared) {
        // The runtime expands a directory to the devices in it.
        let is_listed = |file: &PathBuf| paths.iter().any(|path| resolved(file).starts_with(path));
        let key = match item.files.iter().any(is_listed) {
            true => "devices",
            false if requests_cards && item.is_cuda() => "engine.device_requests",
            false => continue,
        };
        let resource = item.resource.clone().unwrap_or_default();
        return Err(ReservedError { key, resource });
    }
    Ok(())
}

/// Replaces a container's own requests for cards with one for exactly these. The runtime then adds the driver's
/// libraries. The job's capabilities, such as `video`, are retained.
fn request_cards(container: &mut Container, ids: Vec<String>) {
    let requests = &mut container.runtime.options.device_requests;
    let replaced = requests.extract_if(.., |request| is_for_cards(request));
    let mut capabilities: BTreeSet<String> =
        replaced.flat_map(|request| request.capabilities).collect();
    capabilities.insert(GPU.to_owned());
    requests.push(DeviceRequest {
        driver: "nvidia".to_owned(),
        // Docker rejects a count together with IDs.
        count: 0,
        ids,
        capabilities: capabilities.into_iter().collect(),
    });
}
