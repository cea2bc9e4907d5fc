//! Orders certificates from an ACME certificate authority (CA) with HTTP-01 challenges. Any ingress node can respond to
//! a challenge ([`Challenges`]).

mod account;
mod lego;
mod renewal;
mod web;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeType, Error, Identifier,
    LetsEncrypt, NewOrder, Order, OrderStatus, RetryPolicy,
};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::certificate::Certificate;
use crate::certificates::CertificateDir;
pub(crate) use renewal::Suggestion;
use web::{Web, other};

/// Limits the wait for the CA to validate the challenge, and to issue the certificate.
const POLL_POLICY: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(90));
/// Timeout for a whole order.
const ORDER_TIMEOUT: Duration = Duration::from_secs(240);

/// Top-level domains that are not publicly resolvable.
const LOCAL: [&str; 10] = [
    "arpa",
    "example",
    "home",
    "internal",
    "invalid",
    "lan",
    "local",
    "localhost",
    "onion",
    "test",
];

/// The responses to pending challenges, by token. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Challenges(Arc<Mutex<BTreeMap<String, String>>>);

/// Removes a challenge's response when dropped.
pub(crate) struct ChallengeGuard(Challenges, String);

impl Drop for ChallengeGuard {
    fn drop(&mut self) {
        let Self(Challenges(answers), token) = self;
        answers.lock().remove(token);
    }
}

impl Challenges {
    pub(crate) fn open(&self, token: &str, answer: &str) -> ChallengeGuard {
        self.0.lock().insert(token.to_owned(), answer.to_owned());
        ChallengeGuard(self.clone(), token.to_owned())
    }

    /// The response to the challenge with this token.
    pub(crate) fn answer(&self, token: &str) -> Option<String> {
        self.0.lock().get(token).cloned()
    }
}

/// A CA and this node's account with it.
#[derive(Clone, Debug)]
pub(crate) struct Authority {
    /// The URL of the ACME directory.
    pub(crate) directory: String,
    /// The account's contact email address.
    pub(crate) contact: Option<String>,
    /// A file with the external account binding, which is read when an account is created.
    pub(crate) eab_file: Option<PathBuf>,
    pub(crate) dir: CertificateDir,
    pub(crate) challenges: Challenges,
}

/// A failed order.
#[derive(Debug)]
pub(crate) struct OrderError {
    /// A message for users.
    pub(crate) cause: String,
    /// Whether the order failed before the CA saw the host name, so that another node may succeed.
    pub(crate) is_for_all_hosts: bool,
    /// The delay that the CA demands before a retry, in seconds.
    pub(crate) retry_after: u64,
}

impl Authority {
    /// Whether the CA can issue a certificate for a host. Let's Encrypt issues only for public names.
    pub(crate) fn signs(&self, host: &str) -> bool {
        let public = [LetsEncrypt::Production.url(), LetsEncrypt::Staging.url()];
        !public.contains(&&*self.directory) || is_public(host)
    }

    /// Orders a certificate for a host, as the successor of the one in `replaces`.
    pub(crate) async fn order(
        self,
        host: String,
        replaces: Option<CertificateIdentifier<'static>>,
    ) -> Result<Certificate, OrderError> {
        let failure = |error: Error, is_for_all_hosts, retry_after| OrderError {
            cause: starling_api::text::report(&error),
            is_for_all_hosts,
            retry_after,
        };
        let web = Web::default();
        let mut is_received = false;
        let order = async {
            let mut created = create(&self.account(&web).await?, &host, replaces.clone()).await;
            if let Err(error) = &created
                && self.is_account_lost(&web, error).await
            {
                tracing::warn!("the CA has lost this node's ACME account; registering again");
                created = create(&self.register(&web).await?, &host, replaces).await;
            }
            is_received = matches!(created, Ok(_) | Err(Error::Api(_)));
            self.complete(created?, &host).await
        };
        let result = timeout(ORDER_TIMEOUT, order).await;
        let result = result.unwrap_or(Err(Error::Timeout(None)));
        result.map_err(|error| failure(error, !is_received, web.retry_after()))
    }

    async fn complete(&self, mut order: Order, host: &str) -> Result<Certificate, Error> {
        let answered = self.answer_challenges(&mut order).await?;
        let status = order.poll_ready(&POLL_POLICY).await?;
        drop(answered);
        if status != OrderStatus::Ready {
            return Err(refusal(&mut order).await);
        }
        let key = order.finalize().await?;
        let chain = order.poll_certificate(&POLL_POLICY).await?;
        let certificate = Certificate::read(key + &chain).map_err(other)?;
        if !certificate.is_for(host) {
            let names = certificate.names();
            let cause = format!("the CA issued a certificate for other names: {names}");
            return Err(other(cause));
        }
        Ok(certificate)
    }

    /// Publishes the responses to an order's challenges, and asks the CA to validate them.
    async fn answer_challenges(&self, order: &mut Order) -> Result<Vec<ChallengeGuard>, Error> {
        let mut open = Vec::new();
        let mut asked = order.authorizations();
        while let Some(asked) = asked.next().await {
            let mut asked = asked?;
            if asked.status == AuthorizationStatus::Valid {
                continue;
            }
            let none = "the CA offers no HTTP-01 challenge";
            let challenge = asked.challenge(ChallengeType::Http01);
            let mut challenge = challenge.ok_or(Error::Str(none))?;
            let answer = challenge.key_authorization();
            open.push(self.challenges.open(&challenge.token, answer.as_str()));
            challenge.set_ready().await?;
        }
        Ok(open)
    }
}

/// Creates an order. The CA may reject `replaces`, for example if another node's account ordered that certificate.
async fn create(
    account: &Account,
    host: &str,
    replaces: Option<CertificateIdentifier<'static>>,
) -> Result<Order, Error> {
    let names = [Identifier::Dns(host.to_owned())];
    if let Some(id) = replaces {
        match account.new_order(&NewOrder::new(&names).replaces(id)).await {
            Err(error) if problem_type(&error) != Some("rateLimited") => {
                tracing::debug!(host, %error, "ordering without `replaces`");
            }
            result => return result,
        }
    }
    account.new_order(&NewOrder::new(&names)).await
}

/// The type of an error that the CA reported, such as `rateLimited`.
fn problem_type(error: &Error) -> Option<&str> {
    let Error::Api(problem) = error else {
        return None;
    };
    let urn = problem.r#type.as_deref()?;
    urn.strip_prefix("urn:ietf:params:acme:error:")
}

/// Whether a host name can be public.
fn is_public(host: &str) -> bool {
    let top = host.rsplit_once('.').map(|(_, top)| top);
    top.is_some_and(|top| !LOCAL.contains(&top))
}

/// The reason why an order failed.
async fn refusal(order: &mut Order) -> Error {
    let mut asked = order.authorizations();
    while let Some(Ok(mut asked)) = asked.next().await {
        let Ok(state) = asked.refresh().await else {
            continue;
        };
        let mut problems = state
            .challenges
            .iter()
            .filter_map(|challenge| challenge.error.clone());
        if let Some(problem) = problems.next() {
            return Error::Api(problem);
        }
    }
    Error::Str("the CA's reason for refusing the order")
}
