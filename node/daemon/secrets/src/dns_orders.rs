//! Requests for certificates with a DNS challenge. Each is a secret that travels to the ingress nodes as TLS keys do, with
//! a copy of the provider's variables.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use starling_api::{AddCertificate, ApiError, RemoveSecret, SetSecret, codes};
use starling_peer::secrets::{Entry, SecretId};
use starling_spec::SecretVersion;
use starling_spec::runtime::is_host;
use starling_types::codec;

use crate::manage::unknown;
use crate::order::History;
use crate::seal::{Value, label};
use crate::survey::Survey;
use crate::{Secrets, TlsSecret, call, random};

/// The start of the secret's name. `secret set` refuses the second colon.
const PREFIX: &str = "tls:dns:";
/// Maximum length of a certificate's name, which becomes part of file names.
const MAX_NAME: usize = 200;
/// Maximum size of the provider's variables, in bytes.
const MAX_VARIABLES: usize = 32 << 10;
const MAX_RESOLVERS: usize = 8;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsOrder {
    pub name: String,
    pub provider: String,
    /// The secret from which the variables are.
    pub secret: String,
    pub resolvers: Vec<String>,
    pub variables: BTreeMap<String, String>,
    /// Makes each request a new version, so that a failed order is retried at once.
    nonce: u64,
}

/// Omits the variables.
impl fmt::Debug for DnsOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DnsOrder")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// The certificate that a secret requests.
pub(crate) fn ordered_name(id: &SecretId) -> Option<&str> {
    id.name
        .strip_prefix(PREFIX)
        .filter(|_| id.project.is_empty())
}

impl TlsSecret {
    pub fn dns_order(&self) -> Option<DnsOrder> {
        ordered_name(&self.id)?;
        codec::decode_shared(&self.pem, self.pem.len()).ok()
    }
}

/// Reads lines of `[export] NAME=VALUE`. An error repeats no part of the secret.
pub fn parse_variables(value: &[u8]) -> Result<BTreeMap<String, String>, String> {
    let text = str::from_utf8(value)
        .ok()
        .filter(|it| it.len() <= MAX_VARIABLES && !it.contains('\0'));
    let text = text.ok_or("it is not UTF-8 text of at most 32 KiB")?;
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim));
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let pairs = lines.map(|(number, line)| {
        let pair = line
            .trim_start_matches("export ")
            .split_once('=')
            .map(|(name, value)| (name.trim(), value.trim()));
        let is_name = |name: &str| {
            !name.is_empty()
                && name
                    .bytes()
                    .all(|it| it.is_ascii_alphanumeric() || it == b'_')
        };
        let (name, value) = pair
            .filter(|it| is_name(it.0))
            .ok_or_else(|| format!("line {number} is not NAME=VALUE"))?;
        let unquoted = ['"', '\'']
            .into_iter()
            .find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
        Ok((name.to_owned(), unquoted.unwrap_or(value).to_owned()))
    });
    pairs.collect()
}

fn variables(value: &[u8]) -> Result<BTreeMap<String, String>, ApiError> {
    let remedy = "store the DNS provider's variables, which `lego dnshelp` lists";
    parse_variables(value).map_err(|problem| ApiError::invalid("secret", problem, remedy))
}

fn check(request: &AddCertificate) -> Result<(), ApiError> {
    let host = request.name.strip_prefix("*.").unwrap_or(&request.name);
    let is_code = (1..=64).contains(&request.dns.len())
        && request
            .dns
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || it == b'-');
    let is_server = |it: &String| it.parse::<IpAddr>().is_ok() || it.parse::<SocketAddr>().is_ok();
    let (field, problem, remedy) = if !is_host(host) || !host.contains('.') || host.len() > MAX_NAME
    {
        (
            "name",
            "it is no host name or wildcard",
            "write, for example, '*.home.example.com'",
        )
    } else if !is_code || request.dns == "manual" {
        (
            "dns",
            "it is not the code of an automatic provider",
            "`lego dnshelp` lists the codes",
        )
    } else if request.secret.contains(['/', ':']) {
        (
            "secret",
            "it must be an ordinary secret without a project",
            "store one with `starling secret set NAME`",
        )
    } else if request.resolvers.len() > MAX_RESOLVERS || !request.resolvers.iter().all(is_server) {
        (
            "resolvers",
            "expected at most 8 IP addresses, each with an optional port",
            "write, for example, 1.1.1.1:53",
        )
    } else {
        return Ok(());
    };
    Err(ApiError::invalid(field, problem, remedy))
}

/// The latest version of each request.
fn orders(survey: &Survey) -> Vec<&Entry> {
    let histories = History::each(
        survey
            .entries
            .values()
            .filter(|it| ordered_name(&it.id).is_some()),
    );
    histories.iter().filter_map(History::latest).collect()
}

impl Secrets {
    /// Gives this admin a value, as a new holder would get it.
    pub(crate) async fn read_value(
        &self,
        survey: &Survey,
        entry: &Entry,
    ) -> Result<Value, ApiError> {
        let (id, me, holders) = (entry.id.clone(), self.0.node.me, survey.holders(&entry.id));
        if holders.contains(&me) {
            return self.blocking(move |shared| shared.catalog.value(&id)).await;
        }
        let mut offered = entry.clone();
        offered.exposed.insert(me);
        let (answers, _) = self
            .ask_each(holders.to_vec(), &call::Offer(vec![offered]))
            .await;
        let unavailable = || {
            ApiError::new(
                codes::UNAVAILABLE,
                "the holders of the secret did not respond",
            )
            .with_remedy("retry")
        };
        let (holder, _) = answers.first().ok_or_else(unavailable)?;
        let sealed = self
            .ask(*holder, &call::Fetch(id.clone(), self.0.node.key.public()))
            .await?;
        Ok(self.0.node.key.open(&label(&id), &sealed)?)
    }

    pub async fn add_dns_order(&self, request: AddCertificate) -> Result<(), ApiError> {
        check(&request)?;
        let survey = self.survey(Some("")).await?;
        let entry = survey
            .history("", &request.secret)
            .latest()
            .ok_or_else(|| unknown("", &request.secret))?;
        let order = DnsOrder {
            variables: variables(&self.read_value(&survey, entry).await?)?,
            name: request.name,
            provider: request.dns,
            secret: request.secret,
            resolvers: request.resolvers,
            nonce: u64::from_le_bytes(random()?),
        };
        self.store_dns_order(&order).await
    }

    pub(crate) async fn store_dns_order(&self, order: &DnsOrder) -> Result<(), ApiError> {
        let request = SetSecret {
            name: format!("{PREFIX}{}", order.name),
            project: String::new(),
            base64: String::new(),
            from_file: false,
            dry_run: false,
        };
        self.store(&request, Value::new(codec::encode(order)))
            .await
            .map(drop)
    }

    /// The requests whose variables are from a secret.
    pub(crate) async fn dns_orders_of(
        &self,
        project: &str,
        name: &str,
    ) -> Result<Vec<DnsOrder>, ApiError> {
        let mut found = Vec::new();
        if project.is_empty() && !name.contains(':') {
            let survey = self.survey(Some("")).await?;
            for entry in orders(&survey) {
                let secret = TlsSecret {
                    id: entry.id.clone(),
                    pem: self.read_value(&survey, entry).await?,
                };
                found.extend(secret.dns_order().filter(|it| it.secret == name));
            }
        }
        Ok(found)
    }

    /// The requests that a secret's new value changes.
    pub(crate) async fn changed_dns_orders(
        &self,
        request: &SetSecret,
        value: &[u8],
    ) -> Result<Vec<DnsOrder>, ApiError> {
        let orders = self
            .dns_orders_of(&request.project, &request.name)
            .await?
            .into_iter();
        orders
            .map(|order| {
                Ok(DnsOrder {
                    variables: variables(value)?,
                    ..order
                })
            })
            .collect()
    }

    /// The name and the latest version of each request.
    pub async fn dns_order_versions(&self) -> Result<Vec<(String, SecretVersion)>, ApiError> {
        let survey = self.survey(Some("")).await?;
        Ok(orders(&survey)
            .iter()
            .filter_map(|it| Some((ordered_name(&it.id)?.to_owned(), it.id.version)))
            .collect())
    }

    pub async fn remove_dns_order(&self, name: &str) -> Result<(), ApiError> {
        let request = RemoveSecret {
            name: format!("{PREFIX}{name}"),
            project: String::new(),
            force: false,
            from_file: false,
        };
        self.remove(request).await.map(drop)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_read_as_people_write_them_and_errors_reveal_none() {
        let read = variables("\u{feff}# token\r\nexport A='x y'\r\n\r\nB = k==\nC=\"\"".as_bytes())
            .unwrap();
        assert_eq!(Vec::from_iter(read.values()), ["x y", "k==", ""]);
        for text in [
            &b"A=1\nhunter2"[..],
            b"hunter2 A=1",
            b"A=\0hunter2",
            b"A=\xffhunter2",
        ] {
            assert!(!variables(text).unwrap_err().to_string().contains("hunter2"));
        }
    }

    #[test]
    fn a_request_cannot_name_a_path_a_flag_or_another_projects_secret() {
        let field = |name: &str, dns: &str, secret: &str| {
            let request = AddCertificate {
                name: name.into(),
                dns: dns.into(),
                secret: secret.into(),
                ..AddCertificate::default()
            };
            check(&request).err().and_then(|it| it.field)
        };
        assert_eq!(field("*.a.example", "acme-dns", "dns"), None);
        for name in ["", "*", "*.com", "*.*.a.b", "../a.b", "-d.a", "a.b,c.d"] {
            assert_eq!(field(name, "exec", "dns").unwrap(), "name", "{name}");
        }
        assert_eq!(field("a.b", "x --http", "dns").unwrap(), "dns");
        assert_eq!(field("a.b", "exec", "shop/dns").unwrap(), "secret");
    }
}
