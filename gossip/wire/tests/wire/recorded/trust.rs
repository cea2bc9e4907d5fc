//! Samples of the messages about the membership log, with an entry of each action.

use starling_wire::jobs::JobMessage;
use starling_wire::trust::{
    Action, Credential, CredentialKind, EntryHash, GrantedLabels, Invite, KeyId, NodeRole,
    SignedEntry, TrustMessage, UserRole,
};
use starling_wire::{Ed25519, Time};

fn actions() -> [Action; 10] {
    let (node, key, name) = (super::node(2), KeyId([3; 32]), || "shed".to_owned());
    let labels = || GrantedLabels::from([("ingress".into(), "yes".into())]);
    let deployer = UserRole::Deployer {
        projects: ["home".into()].into(),
        permissions: ["mounts".into()].into(),
    };
    [
        Action::Genesis {
            cluster: [1; 8],
            proof: Some([2; 32]),
            admins: vec![node],
            locked: false,
        },
        Action::Invite(Invite::new(key, NodeRole::Worker)),
        Action::Admit {
            node,
            name: name(),
            token: key,
            role: NodeRole::Worker,
            labels: labels(),
        },
        Action::Grant {
            node,
            role: NodeRole::Admin,
            labels: labels(),
        },
        Action::Credential(Credential::new(key, CredentialKind::Key, name(), deployer)),
        Action::Redeem {
            credential: key,
            key,
        },
        Action::Revoke { key },
        Action::Expel { node, name: name() },
        Action::RecoveryKey { key },
        Action::Lock,
    ]
}

pub(crate) fn messages() -> [(&'static str, JobMessage); 3] {
    let (signer, mut parents) = (Ed25519::from_seed(&[1; 32]), Vec::new());
    let entries = actions().map(|action| {
        let entry = SignedEntry::sign(&signer, parents.clone(), Time(6), &action);
        assert_eq!(entry.open(&signer).unwrap().action, action);
        parents = vec![entry.hash()];
        entry
    });
    let have = TrustMessage::Have {
        known: vec![EntryHash([4; 32])],
        start: 1,
        is_final: true,
    };
    let (entries, next) = (entries.into(), Some(10));
    [
        ("trust-sum", TrustMessage::Sum(7)),
        ("trust-have", have),
        ("trust-entries", TrustMessage::Entries { entries, next }),
    ]
    .map(|(name, message)| (name, JobMessage::Trust(Box::new(message))))
}
