//! Certificates that are ordered with a DNS challenge.

use crate::{AddCertificate, Answer, CertificateView, Client, ClientError, RemoveCertificate};

impl Client {
    /// Lists the certificates that are ordered with a DNS challenge.
    pub async fn certificates(&self) -> Result<Answer<CertificateView>, ClientError> {
        self.get("/v1/certificates").await
    }

    /// Has the ingress nodes order and renew a certificate. Returns before it is issued.
    pub async fn add_certificate(
        &self,
        request: &AddCertificate,
    ) -> Result<CertificateView, ClientError> {
        self.post("/v1/certificates/add", Some(request)).await
    }

    /// Stops renewing a certificate.
    pub async fn remove_certificate(
        &self,
        request: &RemoveCertificate,
    ) -> Result<CertificateView, ClientError> {
        self.post("/v1/certificates/remove", Some(request)).await
    }
}
