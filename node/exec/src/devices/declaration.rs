//! The value of `starling up --resource`.

use std::str::FromStr;

use starling_runner::items::{MAX_ITEMS, MAX_NAME, is_resource_name};

/// The list that declares no items, and thereby disables detection.
const NONE: &str = "none";

/// A named resource and the IDs of its items, parsed from `NAME=ITEMS`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declaration {
    pub(super) name: String,
    pub(super) ids: Vec<String>,
}

/// Why the declaration of a named resource is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeclarationError {
    /// The text is not `NAME=ITEMS`.
    #[error("use NAME=ITEMS, for example gpu=0,1 or zigbee=/dev/ttyUSB0 or licence=1..4")]
    Syntax,
    /// The name is invalid.
    #[error(
        "{0:?} is not a valid name; use up to {MAX_NAME} lowercase letters, digits and `-`, other than cpu, memory and disk"
    )]
    Name(String),
    /// An item is invalid.
    #[error(
        "{0:?} is not an item; use an ID without spaces, an absolute path or an ascending range such as 1..4"
    )]
    Item(String),
    /// An item or its device file appears twice.
    #[error("{0:?} is declared twice; declare each item and each device once")]
    Duplicate(String),
    /// The resource has too many items.
    #[error("`{0}` has more than {MAX_ITEMS} items; declare fewer")]
    TooMany(String),
}

impl FromStr for Declaration {
    type Err = DeclarationError;

    fn from_str(text: &str) -> Result<Self, DeclarationError> {
        let (name, list) = text.split_once('=').ok_or(DeclarationError::Syntax)?;
        if !is_resource_name(name) {
            return Err(DeclarationError::Name(name.to_owned()));
        }
        let mut ids = Vec::new();
        for item in list.split(',').filter(|_| list != NONE) {
            let expanded = expand(item.trim());
            ids.extend(expanded.ok_or_else(|| DeclarationError::Item(item.to_owned()))?);
            if ids.len() > MAX_ITEMS as usize {
                return Err(DeclarationError::TooMany(name.to_owned()));
            }
        }
        let name = name.to_owned();
        Ok(Self { name, ids })
    }
}

/// The IDs of one entry of a list. A range that is too long is cut after one excess ID.
fn expand(item: &str) -> Option<Vec<String>> {
    if item.is_empty() || item.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return None;
    }
    match item.split_once("..") {
        _ if item.starts_with('/') => Some(vec![item.to_owned()]),
        None => (!item.contains('/')).then(|| vec![item.to_owned()]),
        Some((first, last)) => {
            let range = first.parse::<u32>().ok()?..=last.parse().ok()?;
            let ids = range.clone().take(MAX_ITEMS as usize + 1);
            (!range.is_empty()).then(|| ids.map(|id| id.to_string()).collect())
        }
    }
}
