//! Rows about other members. Their keys begin with `x/`, which earlier versions skip.

use starling_sorted::SortedMap;
use starling_wire::NodeId;

use super::{Saved, SavedError, bad_key, put, remove, value_of};
use crate::effect::Save;
use crate::members::MemberRow;

const MEMBER: &[u8] = b"x/m/";

impl Saved {
    pub(crate) fn read_members(&self) -> Result<SortedMap<NodeId, MemberRow>, SavedError> {
        let rows = self
            .rows
            .iter()
            .filter_map(|(key, value)| Some((key.strip_prefix(MEMBER)?, value)));
        rows.map(|(id, value)| {
            let node = NodeId(id.try_into().map_err(|_| bad_key("member key"))?);
            Ok((node, value_of(value, "member")?))
        })
        .collect()
    }
}

pub(crate) fn save_member(node: NodeId, row: Option<&MemberRow>) -> Save {
    let key = [MEMBER, &node.0].concat();
    match row {
        Some(row) => put(key, row),
        None => remove(key),
    }
}
