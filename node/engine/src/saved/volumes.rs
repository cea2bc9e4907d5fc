//! Rows about the volume data on this node. Their keys begin with `x/`, which earlier versions skip.

use serde::Serialize;
use starling_wire::quorum::Panel;

use super::{Saved, SavedError, bad_key, put, remove, value_of};
use crate::effect::Save;
use crate::volumes::Volumes;
use crate::volumes::copies::Older;
use crate::volumes::data::Record;
use crate::volumes::groups::Usage;
use crate::volumes::quorum::Grant;

const RECORD: &[u8] = b"x/d/";
const USAGE: &[u8] = b"x/u/";
const OLDER: &[u8] = b"x/o/";
const GRANT: &[u8] = b"x/p/";
const PANEL_KEY: &[u8] = b"x/q/";
const HANDOVER_KEY: &[u8] = b"x/h/";

impl Saved {
    /// Reads these rows into `volumes`.
    pub(crate) fn read_local_volumes(&self, volumes: &mut Volumes) -> Result<(), SavedError> {
        for (key, value) in &self.rows {
            let Some((kind, name)) = key.split_at_checked(RECORD.len()) else {
                continue;
            };
            let name = || String::from_utf8(name.to_vec()).map_err(|_| bad_key("volume key"));
            let local = &mut volumes.local;
            match kind {
                RECORD => {
                    local.all.entry(name()?).or_default().record = value_of(value, "volume")?;
                }
                USAGE => {
                    let usage = value_of(value, "usage of volumes")?;
                    local.usages.insert(name()?, usage);
                }
                OLDER => {
                    let older = value_of(value, "older copy of a volume")?;
                    volumes.copies.older.insert(name()?, older);
                }
                GRANT => {
                    let grant = value_of(value, "grant to the home of a volume")?;
                    volumes.quorum.grants.insert(name()?, grant);
                }
                PANEL_KEY => volumes.quorum.panel = Some(value_of(value, "voters on volumes")?),
                HANDOVER_KEY => local.hands_over = true,
                _ => {}
            }
        }
        Ok(())
    }
}

fn row<T: Serialize>(kind: &[u8], name: &str, value: Option<&T>) -> Save {
    let key = [kind, name.as_bytes()].concat();
    match value {
        Some(value) => put(key, value),
        None => remove(key),
    }
}

pub(crate) fn save_record(volume: &str, record: Option<&Record>) -> Save {
    row(RECORD, volume, record)
}

pub(crate) fn save_usage(job: &str, usage: Option<&Usage>) -> Save {
    row(USAGE, job, usage)
}

pub(crate) fn save_older(volume: &str, older: Option<&Older>) -> Save {
    row(OLDER, volume, older)
}

pub(crate) fn save_grant(volume: &str, grant: Option<&Grant>) -> Save {
    row(GRANT, volume, grant)
}

pub(crate) fn save_panel(panel: &Panel) -> Save {
    row(PANEL_KEY, "", Some(panel))
}

pub(crate) fn save_hands_over(on: bool) -> Save {
    row(HANDOVER_KEY, "", on.then_some(&true))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;

    /// Rows as this format was first written.
    const RECORDED: [(&str, &str); 4] = [
        (
            "x/d/db",
            "a66174026169f5616ef5617705616307617382a36165f56164f5616909f6",
        ),
        (
            "x/u/p/db",
            "a46176816264626170a1626462a2616e0161651903e8616380616ef5",
        ),
        (
            "x/o/db",
            "a26163a56176626462617401616e582005050505050505050505050505050505050505050505050505050505050505056168636e6173616103616e04",
        ),
        ("x/h/", "f5"),
    ];

    #[test]
    fn recorded_rows_are_read_and_written_unchanged() {
        let rows =
            RECORDED.map(|(key, hex)| (key.into(), HEXLOWER.decode(hex.as_bytes()).unwrap()));
        let saved = Saved {
            rows: rows.to_vec(),
            held: Vec::new(),
        };
        let mut volumes = Volumes::default();
        saved.read_local_volumes(&mut volumes).unwrap();
        let written = [
            save_record("db", Some(&volumes.local.all["db"].record)),
            save_usage("p/db", volumes.local.usages.get("p/db")),
            save_older("db", volumes.copies.older.get("db")),
            save_hands_over(volumes.local.hands_over),
        ];
        assert_eq!(written.map(|save| (save.key, save.value.unwrap())), rows);
    }
}
