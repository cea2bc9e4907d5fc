//! Signs the cluster's ingress settings into the membership log, and reports their effect. Each daemon applies them itself.

use std::fmt::Display;
use std::time::Duration;

use starling_api::fleet::{IngressSettings, IngressView};
use starling_api::{ApiError, clipped, codes};
use starling_engine::Engine;
use starling_engine::trust::Mode;
use starling_http::backend::status::Status as _;
use starling_ingress::settings;
use starling_placement::subnet;
use starling_spec::addresses::MAX_ADDRESSES;
use starling_spec::labels::{INGRESS, INGRESS_SETTINGS};
use starling_views::views::node_ref;
use starling_wire::NodeId;
use starling_wire::trust::{Action, SharedIngress};

use super::append_action;
use crate::Cluster;

/// Time in which a node that reloads is back in touch with the others.
const RELOAD_TIME: Duration = Duration::from_secs(15);

fn texts(values: &[impl ToString]) -> Vec<String> {
    values.iter().map(ToString::to_string).collect()
}

/// The stored settings in the form of the API.
pub(crate) fn ingress_settings(stored: &SharedIngress) -> IngressSettings {
    IngressSettings {
        constraints: texts(&stored.constraints),
        address: texts(&stored.address),
        public_port: stored.public_port,
        trusted_proxies: stored.trusted_proxies.clone(),
        acme: stored.acme.clone(),
        acme_contact: stored.acme_contact.clone(),
    }
}

fn parsed<T, E: Display>(
    field: &str,
    texts: &[String],
    parse: fn(&str) -> Result<T, E>,
) -> Result<Vec<T>, ApiError> {
    let refuse = |text: &str, error: E| {
        ApiError::new(codes::INVALID, format!("`{}`: {error}", clipped(text))).with_field(field)
    };
    let all = texts.iter();
    all.map(|text| parse(text).map_err(|error| refuse(text, error)))
        .collect()
}

fn stored_form(asked: IngressSettings) -> Result<SharedIngress, ApiError> {
    parsed("acme", asked.acme.as_slice(), settings::acme)?;
    parsed(
        "acme_contact",
        asked.acme_contact.as_slice(),
        settings::email,
    )?;
    parsed(
        "trusted_proxies",
        &asked.trusted_proxies,
        settings::ip_range,
    )?;
    if asked.address.len() > MAX_ADDRESSES {
        let remedy = format!("specify at most {MAX_ADDRESSES}");
        return Err(ApiError::invalid("address", "too many addresses", remedy));
    }
    Ok(SharedIngress {
        constraints: parsed("constraints", &asked.constraints, str::parse)?,
        address: parsed("address", &asked.address, subnet::floating)?,
        public_port: asked.public_port,
        trusted_proxies: asked.trusted_proxies,
        acme: asked.acme,
        acme_contact: asked.acme_contact,
    })
}

/// Refuses settings that would have no effect.
fn check(engine: &Engine, settings: &SharedIngress) -> Result<(), ApiError> {
    let impossible = |problem: String, remedy| {
        Err(ApiError::new(codes::IMPOSSIBLE, problem).with_remedy(remedy))
    };
    if engine.roster().mode() == Mode::SharedSecret {
        let problem = "the cluster has no membership log".to_owned();
        return impossible(problem, "run `starling trust enable` first");
    }
    let members = engine.gossip().members();
    let selected = members.filter(|member| engine.is_ingress_by(settings, &member.node));
    let labels = Vec::from_iter(selected.filter_map(|member| Some(&member.fixed?.labels)));
    if labels.is_empty() {
        let problem = "no node meets the constraints and may run the ingress".to_owned();
        return impossible(
            problem,
            "a worker needs `starling trust grant NODE --label ingress`",
        );
    }
    for address in &settings.address {
        if !labels
            .iter()
            .any(|labels| subnet::can_hold(labels, *address))
        {
            let problem = format!("no selected node can hold the address {address}");
            return impossible(
                problem,
                "choose one in the subnet of a node whose daemon runs as root",
            );
        }
    }
    Ok(())
}

/// The members that this daemon may still find, because it has just started or reloaded.
pub(super) fn undiscovered(engine: &Engine) -> Vec<NodeId> {
    let gossip = engine.gossip();
    let is_starting = gossip.now().since(engine.started()) < RELOAD_TIME;
    let members = engine.roster().members().keys().copied();
    let is_unseen = |node: &NodeId| gossip.member(node).is_none() && !gossip.is_removed(node);
    members
        .filter(|node| is_starting && is_unseen(node))
        .collect()
}

pub(super) fn view(engine: &Engine) -> IngressView {
    let stored = engine.roster().ingress();
    let mut view = IngressView {
        settings: stored.map(|(_, settings)| ingress_settings(settings)),
        ..IngressView::default()
    };
    // During a reload, a node may count as dead.
    let gossip = engine.gossip();
    let is_recent = |at| gossip.now().since(at) < RELOAD_TIME;
    let unseen = undiscovered(engine).into_iter();
    view.pending
        .extend(unseen.map(|node| node_ref(engine, &node)));
    for member in gossip.members() {
        if !member.state.is_live() && !is_recent(member.since) {
            continue;
        }
        let Some(fixed) = member.fixed else { continue };
        let wanted = stored.filter(|(_, settings)| engine.is_ingress_by(settings, &member.node));
        let version = wanted.map(|(entry, _)| entry.short());
        let list = if fixed.labels.get(INGRESS_SETTINGS) != version.as_ref() {
            &mut view.pending
        } else if fixed.labels.contains_key(INGRESS) {
            &mut view.nodes
        } else if wanted.is_some() {
            &mut view.failed
        } else {
            continue;
        };
        list.push(node_ref(engine, &member.node));
    }
    view
}

impl Cluster {
    pub(super) async fn sign_ingress(
        &self,
        settings: Option<IngressSettings>,
    ) -> Result<IngressView, ApiError> {
        let settings = settings.map(stored_form).transpose()?;
        if let Some(settings) = settings.clone() {
            let used = self.addresses().await?.items;
            let mut of_services = used.iter().filter(|used| used.service.is_some());
            if let Some(taken) =
                of_services.find(|used| texts(&settings.address).contains(&used.address))
            {
                let problem = format!("{} uses the address {}", taken.user(), taken.address);
                return Err(ApiError::invalid("address", problem, "choose another one"));
            }
            self.local
                .read(move |engine| check(engine, &settings))
                .await??;
        }
        let present = self.local.handle.roster().borrow().ingress().cloned();
        if present.map(|(_, present)| present) != settings {
            append_action(&self.local.handle, Action::Ingress(settings)).await?;
        }
        self.local.read(view).await
    }
}
