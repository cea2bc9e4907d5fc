//! The floating addresses of the cluster, from the parts that its nodes report.

use std::net::IpAddr;

use starling_api::{AddressView, Event, EventKind, HealthLevel, NodeRef, Problem};
use starling_engine::Engine;
use starling_engine::addresses::{AddressChange, State, User};
use starling_sorted::SortedMap;

use crate::findings::NodeFindings;

/// The reason why a node cannot take an address, if the user has to act.
fn obstacle(node: &str, state: &State) -> Option<String> {
    Some(match state {
        State::Holder | State::Candidate | State::Unready => return None,
        State::InUse(mac) => {
            format!("the machine {mac} uses it; choose a free address outside the DHCP range")
        }
        State::Configured => format!("it is an address of {node} itself; choose a free address"),
        State::NoSubnet => {
            format!(
                "it is in no subnet of {node}; check that node's link, or choose an address in its network"
            )
        }
        State::NoCarrier => format!("the interface of {node} in its subnet is down"),
        State::Failed(cause) => format!("{node} cannot hold it: {cause}"),
    })
}

/// The event for a change on this node.
pub fn event(engine: &Engine, at_ms: u64, change: AddressChange, message: String) -> Event {
    let node = crate::views::node_ref(engine, &engine.gossip().me());
    Event {
        seq: 0,
        at_ms,
        node,
        kind: match change {
            AddressChange::Taken => EventKind::AddressTaken,
            AddressChange::Released => EventKind::AddressReleased,
            AddressChange::Failed => EventKind::AddressFailed,
        },
        job: None,
        task: None,
        subject: None,
        message,
    }
}

pub fn list(parts: &[(NodeRef, NodeFindings)]) -> Vec<AddressView> {
    let mut all: SortedMap<(IpAddr, &User), AddressView> = SortedMap::new();
    for (node, part) in parts {
        for (address, user, state) in &part.addresses {
            let view = all.entry((*address, user)).or_default();
            view.address = address.to_string();
            if let User::Job(project, name) = user {
                (view.project, view.service) = (project.clone(), Some(name.clone()));
            }
            match state {
                State::Holder => view.holders.push(node.clone()),
                State::Candidate => view.candidates.push(node.clone()),
                _ => view
                    .problems
                    .extend(obstacle(node.label(), state).filter(|it| !view.problems.contains(it))),
            }
        }
    }
    let held = all.iter().filter(|(_, view)| !view.holders.is_empty());
    let held: SortedMap<IpAddr, &User> = held.map(|(key, _)| *key).collect();
    for ((address, _), view) in all.iter_mut().filter(|(_, view)| view.holders.is_empty()) {
        if let Some(other) = held.get(address) {
            view.problems = vec![format!("{other} uses it; give each its own address")];
        }
    }
    all.into_values().collect()
}

pub(crate) fn problems(parts: &[(NodeRef, NodeFindings)]) -> impl Iterator<Item = Problem> {
    list(parts).into_iter().filter_map(|view| {
        let subject = format!("the address {} of {}", view.address, view.user());
        let (level, text) = match (&view.holders[..], view.problems.first()) {
            ([_], None) => return None,
            ([_], Some(cause)) => (
                HealthLevel::Warning,
                format!("{subject} lacks a candidate: {cause}"),
            ),
            ([], Some(cause)) => (
                HealthLevel::Error,
                format!("no node holds {subject}: {cause}"),
            ),
            // The job's own health shows why no task is ready.
            ([], None) if view.candidates.is_empty() => return None,
            ([], None) => (
                HealthLevel::Error,
                format!("no reachable node holds {subject}"),
            ),
            ([one, other, ..], _) => (
                HealthLevel::Warning,
                format!(
                    "both {} and {} hold {subject}; check that they are on the same LAN",
                    one.label(),
                    other.label()
                ),
            ),
        };
        Some(Problem::new(level, text))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(states: &[(User, State)]) -> Vec<String> {
        let parts = states.iter().zip(["a", "b"]).map(|((user, state), name)| {
            let mut part = NodeFindings::default();
            part.addresses
                .push(([10, 0, 0, 9].into(), user.clone(), state.clone()));
            (
                NodeRef {
                    id: name.into(),
                    name: name.into(),
                },
                part,
            )
        });
        problems(&parts.collect::<Vec<_>>())
            .map(|it| it.text)
            .collect()
    }

    #[test]
    fn an_address_is_a_problem_unless_exactly_one_node_holds_it() {
        let ingress = |one, other| texts(&[(User::Ingress, one), (User::Ingress, other)]).concat();
        assert_eq!(ingress(State::Holder, State::Candidate), "");
        assert!(ingress(State::Holder, State::Holder).starts_with("both a and b hold"));
        assert!(
            ingress(State::Holder, State::NoSubnet)
                .contains("lacks a candidate: it is in no subnet of b")
        );
        assert!(ingress(State::Candidate, State::Candidate).starts_with("no reachable node holds"));
        let dns = User::Job("home".into(), "dns".into());
        assert_eq!(
            texts(&[(User::Ingress, State::Holder), (dns, State::Unready)]),
            [
                "no node holds the address 10.0.0.9 of home/dns: the ingress uses it; give each its own address"
            ]
        );
    }
}
