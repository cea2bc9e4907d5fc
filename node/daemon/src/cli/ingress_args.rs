//! The ingress flags of `starling up`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use instant_acme::LetsEncrypt;
use starling_ingress::Settings;
use starling_wire::route::IpRange;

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

/// An ACME certificate authority, or none.
#[derive(Clone, Debug)]
pub(crate) struct Acme(Option<String>);

impl IngressArgs {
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

impl Acme {
    /// The URL of its directory.
    pub(crate) fn directory(&self) -> Option<String> {
        self.0.clone()
    }
}

fn acme(text: &str) -> Result<Acme, String> {
    if text == "off" {
        return Ok(Acme(None));
    }
    let host = text.strip_prefix("https://");
    if host.is_none_or(|host| host.is_empty() || host.starts_with('/')) {
        return Err("expected a URL that starts with https://, or `off`".to_owned());
    }
    starling_api::text::web_address(text)?;
    Ok(Acme(Some(text.to_owned())))
}

fn ip_range(text: &str) -> Result<IpRange, &'static str> {
    let range = text.parse();
    range.map_err(|_| "expected an IP address, or a network such as 192.168.0.0/16")
}

fn email(text: &str) -> Result<String, String> {
    let is_part = |part: &str| {
        !part.is_empty()
            && part
                .chars()
                .all(|c| c.is_ascii_graphic() && !",;:?&%<>".contains(c))
    };
    match text.split_once('@') {
        Some((name, host)) if is_part(name) && is_part(host) && !host.contains('@') => {
            Ok(text.to_owned())
        }
        _ => Err("expected NAME@HOST".to_owned()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn invalid_values_are_refused_with_a_remedy() {
        assert!(acme("off").unwrap().directory().is_none());
        let url = "https://ca.lan/acme/directory";
        assert_eq!(acme(url).unwrap().directory().as_deref(), Some(url));
        for text in ["", "http://ca.lan", "https://", "ca.lan"] {
            assert!(acme(text).unwrap_err().contains("https://"), "{text}");
        }
        assert!(email("a@b.c").is_ok());
        for text in ["a", "a@", "a@b?cc=x", "a@b@c", "a@b\n"] {
            assert!(email(text).is_err(), "{text}");
        }
    }
}
