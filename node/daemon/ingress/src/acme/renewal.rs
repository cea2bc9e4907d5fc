//! ACME Renewal Information (ARI, RFC 9773): the CA suggests when to renew a certificate, for example at once if it
//! was revoked. instant-acme's client for it rejects a response without `Retry-After`, and needs an account.

use instant_acme::{CertificateIdentifier, Error};
use jiff::Timestamp;
use serde::Deserialize;

use super::Authority;
use super::web::{Web, other};

/// The CA's suggestion for a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Suggestion {
    /// Start and end of the renewal window, in seconds since 1970.
    pub(crate) window: (u64, u64),
    /// Seconds until the next query, or 0 if the CA has no preference.
    pub(crate) retry_after: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Directory {
    renewal_info: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RenewalInfo {
    suggested_window: Window,
}

#[derive(Deserialize)]
struct Window {
    start: String,
    end: String,
}

impl Window {
    fn seconds(&self) -> Option<(u64, u64)> {
        let second = |text: &str| u64::try_from(text.parse::<Timestamp>().ok()?.as_second()).ok();
        let (start, end) = (second(&self.start)?, second(&self.end)?);
        (start <= end).then_some((start, end))
    }
}

impl Authority {
    /// `None` if the CA has no renewal information. An error means that the CA's directory is unavailable.
    pub(crate) async fn suggestion(
        self,
        id: CertificateIdentifier<'static>,
    ) -> Result<Option<Suggestion>, Error> {
        let web = Web::default();
        let directory: Directory = web.get(&self.directory).await?;
        let log = |error: &Error| tracing::debug!(%error, "no renewal information");
        Ok(directory.query(&web, &id).await.inspect_err(log).ok())
    }
}

impl Directory {
    async fn query(self, web: &Web, id: &CertificateIdentifier<'_>) -> Result<Suggestion, Error> {
        let url = self.renewal_info.ok_or(Error::Unsupported("ARI"))?;
        let url = format!("{}/{id}", url.trim_end_matches('/'));
        let info: RenewalInfo = web.get(&url).await?;
        let window = info.suggested_window.seconds();
        Ok(Suggestion {
            window: window.ok_or_else(|| other("invalid renewal window"))?,
            retry_after: web.retry_after(),
        })
    }
}
