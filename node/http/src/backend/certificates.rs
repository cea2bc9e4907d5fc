//! The daemon's side of the routes for certificates.

use starling_api::{AddCertificate, Answer, CertificateView};

use super::projects::Response;

pub trait Certificates: Send + Sync {
    fn list(&self) -> Response<'_, Answer<CertificateView>>;
    fn add(&self, request: AddCertificate) -> Response<'_, CertificateView>;
    fn remove(&self, name: String) -> Response<'_, CertificateView>;
}
