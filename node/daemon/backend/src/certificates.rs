//! Certificates that are ordered with a DNS challenge: the requests of admins, and the reports of ingress nodes.

use async_trait::async_trait;
use starling_api::{AddCertificate, Answer, ApiError, CertificateView, codes};
use starling_engine::Engine;
use starling_http::backend::certificates::Certificates;
use starling_ingress::orderers;

use crate::Cluster;

fn check_orderers(engine: &Engine) -> Result<(), ApiError> {
    if orderers(engine).is_empty() {
        let error = ApiError::new(codes::IMPOSSIBLE, "no reachable node orders certificates");
        return Err(error.with_remedy("run `starling ingress set`, without `--acme off`"));
    }
    Ok(())
}

#[async_trait]
impl Certificates for Cluster {
    async fn certificates(&self) -> Result<Answer<CertificateView>, ApiError> {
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
                    view.error = view
                        .error
                        .or_else(|| Some(format!("on {}, {}", node.label(), own.error.as_ref()?)));
                }
            }
            view.name = name;
            view
        });
        Ok(Answer {
            items: items.collect(),
            silent: parts.silent,
        })
    }

    async fn add_certificate(
        &self,
        mut request: AddCertificate,
    ) -> Result<CertificateView, ApiError> {
        request.name.make_ascii_lowercase();
        self.local.read(check_orderers).await??;
        self.local.secrets.add_dns_order(request.clone()).await?;
        Ok(CertificateView {
            name: request.name,
            dns: request.dns,
            secret: request.secret,
            expires_at_ms: None,
            nodes: Vec::new(),
            error: None,
        })
    }

    async fn remove_certificate(&self, name: String) -> Result<CertificateView, ApiError> {
        let mut all = self.certificates().await?.items.into_iter();
        let view = all.find(|it| it.name.eq_ignore_ascii_case(&name));
        let view = view.ok_or_else(|| {
            ApiError::not_found("certificate", &name)
                .with_remedy("`starling certificate ls` lists them")
        })?;
        self.local.secrets.remove_dns_order(&view.name).await?;
        Ok(view)
    }
}
