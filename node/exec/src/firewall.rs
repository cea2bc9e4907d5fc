//! A table of nftables that the daemon keeps in force.

use std::fs;
use std::path::PathBuf;

use crate::projects::{IsolationError, programs};

#[derive(Debug)]
pub(crate) struct Table {
    name: String,
    /// A file that exists while the table may exist, so that a node without rules never runs `nft`.
    mark: PathBuf,
    /// The last chains, and the listing of the table after them.
    applied: Option<(String, String)>,
}

impl Table {
    pub(crate) const fn new(name: String, mark: PathBuf) -> Self {
        Self {
            name,
            mark,
            applied: None,
        }
    }

    /// Makes the table have these chains, also if another program has changed it. Without chains, it is removed.
    pub(crate) async fn apply(&mut self, chains: String) -> Result<(), IsolationError> {
        if chains.is_empty() && !self.mark.exists() {
            return Ok(());
        }
        let list = ["list", "table", "inet", &self.name];
        if let Some((_, listing)) = self.applied.as_ref().filter(|(last, _)| *last == chains) {
            let present = programs::run("nft", &list, "").await;
            if present.is_ok_and(|present| present == *listing) {
                return Ok(());
            }
            tracing::warn!(
                table = self.name,
                "another program changed Starling's firewall rules; restoring them"
            );
        }
        self.applied = None;
        if !self.mark.exists() {
            fs::write(&self.mark, "").map_err(IsolationError::Save)?;
        }
        let result = programs::run("nft", &["-f", "-"], &script(&self.name, &chains)).await;
        // Without the program, this daemon has created no table.
        if chains.is_empty() && matches!(result, Ok(_) | Err(IsolationError::NotInstalled(_))) {
            return fs::remove_file(&self.mark).map_err(IsolationError::Save);
        }
        result?;
        self.applied = Some((chains, programs::run("nft", &list, "").await?));
        Ok(())
    }
}

/// A script that replaces a table in one transaction. Without chains, it removes the table.
pub(crate) fn script(table: &str, chains: &str) -> String {
    let removal = format!("table inet {table}\ndelete table inet {table}\n");
    match chains {
        "" => removal,
        chains => format!("{removal}table inet {table} {{\n{chains}}}\n"),
    }
}
