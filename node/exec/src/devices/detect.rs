//! Finds GPUs through `/dev`, `/proc` and `/sys`, without vendor libraries.

use std::fs;
use std::path::{Path, PathBuf};

use starling_sorted::Order as _;

use super::Item;

/// An NVIDIA card as its driver describes it.
struct Description {
    /// The PCI address.
    bus: String,
    /// The number in the name of its device file.
    minor: u32,
    uuid: Option<String>,
}

/// The NVIDIA cards, and the render nodes of all other cards. `root` is `/`, except in tests.
///
/// A card's ID is its index in `nvidia-smi`, which lists the accessible cards by PCI address. The number of its device
/// file can differ from that.
pub(super) fn detect(root: &Path) -> (Vec<Item>, Vec<Item>) {
    let descriptions = descriptions(root);
    let mut cards: Vec<_> = numbered(&root.join("dev"), "nvidia")
        .into_iter()
        .map(|(minor, file)| (descriptions.iter().find(|it| it.minor == minor), file))
        .collect();
    cards.order_by_key(|(description, _)| description.map(|it| &it.bus));
    let mut nvidia: Vec<Item> = (0..)
        .zip(&cards)
        .map(|(index, (description, file))| Item {
            id: u32::to_string(&index),
            files: vec![file.clone()],
            is_nvidia: true,
            uuid: description.and_then(|it| it.uuid.clone()),
            ..Item::default()
        })
        .collect();
    let mut others = Vec::new();
    for (number, file) in numbered(&root.join("dev/dri"), "renderD") {
        let device = root.join(format!("sys/class/drm/renderD{number}/device"));
        let (bus, driver) = (link_name(&device), link_name(&device.join("driver")));
        let card = cards
            .iter()
            .position(|(it, _)| it.is_some_and(|it| it.bus == bus));
        match card {
            Some(card) => nvidia[card].files.push(file),
            None if driver == "nvidia" => {}
            None => others.push(Item {
                id: file.display().to_string(),
                files: vec![file],
                // ROCm reaches all cards through this file, and uses those whose render nodes it can open.
                shared_file: Some(root.join("dev/kfd"))
                    .filter(|kfd| driver == "amdgpu" && kfd.exists()),
                ..Item::default()
            }),
        }
    }
    (nvidia, others)
}

/// The files whose names are `prefix` and a number, in the order of the numbers.
fn numbered(dir: &Path, prefix: &str) -> Vec<(u32, PathBuf)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut files: Vec<_> = entries
        .filter_map(|entry| {
            let number = entry.file_name().to_str()?.strip_prefix(prefix)?.parse();
            Some((number.ok()?, entry.path()))
        })
        .collect();
    files.sort();
    files
}

/// The last component of a symbolic link's target, or an empty string.
fn link_name(link: &Path) -> String {
    let target = fs::read_link(link).unwrap_or_default();
    target.file_name().unwrap_or_default().display().to_string()
}

fn descriptions(root: &Path) -> Vec<Description> {
    let entries = fs::read_dir(root.join("proc/driver/nvidia/gpus"));
    let described = entries.into_iter().flatten().flatten().filter_map(|entry| {
        let text = fs::read_to_string(entry.path().join("information")).ok()?;
        let field = |key| {
            text.lines()
                .find_map(|line| Some(line.strip_prefix(key)?.trim()))
        };
        // The driver prints question marks for a card that it has not initialized.
        let uuid = field("GPU UUID:").filter(|uuid| !uuid.contains('?'));
        Some(Description {
            bus: entry.file_name().into_string().ok()?,
            minor: field("Device Minor:")?.parse().ok()?,
            uuid: uuid.map(str::to_owned),
        })
    });
    described.collect()
}
