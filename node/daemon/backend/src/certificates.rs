//! Certificates that are ordered with a DNS challenge: the requests of admins, and the reports of ingress nodes.

use starling_api::{AddCertificate, Answer, ApiError, CertificateView, codes};
use starling_engine::Engine;
use starling_http::backend::certificates::Certificates;
use starling_http::backend::projects::Response;
use starling_ingress::orderers;

use crate::Cluster;
use crate::sharing::outdated;

/// The first protocol version with DNS challenges.
const FIRST_PROTOCOL: u32 = 15;

/// Any of the nodes that order certificates may be elected for a name.
fn check_orderers(engine: &Engine) -> Result<(), ApiError> {
    let orderers = Vec::from_iter(orderers(engine).iter().map(ToString::to_string));
    let (text, remedy) = match outdated(engine, FIRST_PROTOCOL)
        .iter()
        .find(|it| orderers.contains(&it.id))
    {
        Some(node) => (
            format!(
                "the ingress on {} is too old for DNS challenges",
                node.label()
            ),
            "upgrade that node",
        ),
        None if orderers.is_empty() => (
            "no reachable node orders certificates".to_owned(),
            "set `ingress = true` on a node, without `acme = \"off\"`",
        ),
        None => return Ok(()),
    };
    Err(ApiError::new(codes::IMPOSSIBLE, text).with_remedy(remedy))
}

impl Certificates for Cluster {
    fn list(&self) -> Response<'_, Answer<CertificateView>> {
        Box::pin(async {
            let (orders, parts) = futures::try_join!(
                self.local.secrets.dns_order_versions(),
                self.all_findings(false)
            )?;
            let items = orders.into_iter().map(|(name, version)| {
                let mut view = CertificateView::default();
                for (node, part) in &parts.items {
                    // The failure of an earlier request does not count.
                    for (_, is_valid, own) in part
                        .certificates
                        .iter()
                        .filter(|it| it.0 == version && it.2.name == name)
                    {
                        (view.dns, view.secret) = (own.dns.clone(), own.secret.clone());
                        view.expires_at_ms = view.expires_at_ms.max(own.expires_at_ms);
                        view.nodes.extend(is_valid.then(|| node.clone()));
                        view.error = view.error.or_else(|| {
                            Some(format!("on {}, {}", node.label(), own.error.as_ref()?))
                        });
                    }
                }
                view.name = name;
                view
            });
            Ok(Answer {
                items: items.collect(),
                silent: parts.silent,
            })
        })
    }

    fn add(&self, mut request: AddCertificate) -> Response<'_, CertificateView> {
        Box::pin(async move {
            request.name.make_ascii_lowercase();
            self.local.read(check_orderers).await??;
            self.local.secrets.add_dns_order(request.clone()).await?;
            let mut view = CertificateView::default();
            (view.name, view.dns, view.secret) = (request.name, request.dns, request.secret);
            Ok(view)
        })
    }

    fn remove(&self, name: String) -> Response<'_, CertificateView> {
        Box::pin(async move {
            let mut all = Certificates::list(self).await?.items.into_iter();
            let view = all.find(|it| it.name.eq_ignore_ascii_case(&name));
            let view = view.ok_or_else(|| {
                ApiError::not_found("certificate", &name)
                    .with_remedy("`starling certificate ls` lists them")
            })?;
            self.local.secrets.remove_dns_order(&view.name).await?;
            Ok(view)
        })
    }
}
