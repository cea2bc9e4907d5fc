//! The ingress flags of `starling up`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use instant_acme::LetsEncrypt;
use starling_ingress::Settings;
use starling_ingress::settings::{Acme, acme, email, ip_range};
use starling_wire::route::IpRange;
use starling_wire::trust::SharedIngress;

/// The ingress settings of a node.
#[derive(Args, Clone, Debug)]
pub(crate) struct IngressArgs {
    /// Accept HTTP and HTTPS requests, and route them to the jobs that publish their host name
    #[arg(long)]
    pub(crate) ingress: bool,
    /// HTTP address of the ingress. `[::]` includes IPv4
    #[arg(long, value_name = "ADDR:PORT", default_value = "[::]:80")]
    pub(crate) ingress_http: SocketAddr,
    /// HTTPS address of the ingress
    #[arg(long, value_name = "ADDR:PORT", default_value = "[::]:443")]
    pub(crate) ingress_https: SocketAddr,
    /// HTTPS port that clients use, if a router forwards it to another port. Redirects to HTTPS name this port
    #[arg(long, value_name = "PORT")]
    pub(crate) ingress_public_port: Option<u16>,
    /// Addresses or networks of proxies in front of the ingress, whose X-Forwarded headers are trusted
    #[arg(long, value_name = "CIDR", value_delimiter = ',', value_parser = ip_range)]
    pub(crate) trusted_proxies: Vec<IpRange>,
    /// Directory with your own certificates and keys in PEM format, as certbot, lego, acme.sh or mkcert write them
    #[arg(long, value_name = "DIR")]
    pub(crate) certificates: Option<PathBuf>,
    /// ACME directory URL for ordering certificates, or `off`. Ordering accepts the certificate authority's terms
    #[arg(long, value_name = "URL", default_value = LetsEncrypt::Production.url(), value_parser = acme)]
    pub(crate) acme: Acme,
    /// Contact email address for the certificate authority
    #[arg(long, value_name = "EMAIL", value_parser = email)]
    pub(crate) acme_contact: Option<String>,
    /// File with the external account binding that some certificate authorities require, as KEY_ID:HMAC_KEY
    #[arg(long, value_name = "FILE")]
    pub(crate) acme_eab_file: Option<PathBuf>,
}

impl IngressArgs {
    /// Makes the node an ingress, and gives the keys that have their defaults the cluster's values.
    pub(crate) fn fill(&mut self, shared: &SharedIngress) {
        self.ingress = true;
        self.ingress_public_port = self.ingress_public_port.or(shared.public_port);
        if self.trusted_proxies.is_empty() {
            let ranges = shared.trusted_proxies.iter();
            self.trusted_proxies = ranges.flat_map(|text| ip_range(text)).collect();
        }
        let is_default = self.acme.directory().as_deref() == Some(LetsEncrypt::Production.url());
        if is_default && let Some(Ok(authority)) = shared.acme.as_deref().map(acme) {
            self.acme = authority;
        }
        if self.acme_contact.is_none() {
            self.acme_contact.clone_from(&shared.acme_contact);
        }
    }

    /// None if the node is no ingress.
    pub(crate) fn settings(&self) -> Option<Settings> {
        self.ingress.then(|| Settings {
            http: self.ingress_http,
            https: self.ingress_https,
            public_port: self.ingress_public_port,
            trusted_proxies: self.trusted_proxies.clone(),
            certificates: self.certificates.clone(),
            acme: self.acme.directory(),
            acme_contact: self.acme_contact.clone(),
            acme_eab_file: self.acme_eab_file.clone(),
        })
    }
}
