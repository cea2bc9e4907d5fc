//! The entries of all reachable admins.

use starling_api::{ApiError, codes};
use starling_peer::secrets::{Entry, SecretId};
use starling_sorted::SortedMap;
use starling_types::ids::NodeId;

use crate::order::History;
use crate::{Secrets, call};

/// The merged entries of the admins that responded.
#[derive(Default)]
pub(crate) struct Survey {
    /// The live admins.
    pub(crate) admins: Vec<NodeId>,
    /// Those of them that did not respond.
    pub(crate) silent: Vec<NodeId>,
    pub(crate) entries: SortedMap<SecretId, Entry>,
    holders: SortedMap<SecretId, Vec<NodeId>>,
}

/// Merges an entry into a node's knowledge.
pub(crate) fn learn(known: &mut SortedMap<SecretId, Entry>, entry: &Entry) {
    let own = known.entry(entry.id.clone());
    own.or_insert_with(|| entry.clone()).merge(entry);
}

impl Survey {
    pub(crate) fn history(&self, project: &str, name: &str) -> History<'_> {
        let entries = self.entries.values();
        History::of(entries.filter(|it| it.id.project == project && it.id.name == name))
    }

    /// The nodes that store a value.
    pub(crate) fn holders(&self, id: &SecretId) -> &[NodeId] {
        self.holders.get(id).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn has_answer_of(&self, node: &NodeId) -> bool {
        self.admins.contains(node) && !self.silent.contains(node)
    }
}

impl Secrets {
    pub(crate) async fn survey(&self, project: Option<&str>) -> Result<Survey, ApiError> {
        if !self.is_admin() {
            let error = ApiError::new(codes::FORBIDDEN, "a worker node cannot manage secrets");
            return Err(error.with_remedy("send the request to an admin node"));
        }
        let (admins, call) = (self.admins().await?, call::List(project.map(Into::into)));
        let (answers, silent) = self.ask_each(admins.clone(), &call).await;
        let mut survey = Survey {
            admins,
            silent,
            ..Survey::default()
        };
        for (node, entries) in answers {
            for entry in entries {
                learn(&mut survey.entries, &entry);
                if !entry.is_removed {
                    survey.holders.entry(entry.id).or_default().push(node);
                }
            }
        }
        Ok(survey)
    }
}
