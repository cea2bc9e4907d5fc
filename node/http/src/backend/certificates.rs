//! The daemon's side of the routes for certificates.

use async_trait::async_trait;
use starling_api::{AddCertificate, Answer, ApiError, CertificateView};

#[async_trait]
pub trait Certificates: Send + Sync {
    async fn certificates(&self) -> Result<Answer<CertificateView>, ApiError>;
    async fn add_certificate(&self, request: AddCertificate) -> Result<CertificateView, ApiError>;
    async fn remove_certificate(&self, name: String) -> Result<CertificateView, ApiError>;
}
