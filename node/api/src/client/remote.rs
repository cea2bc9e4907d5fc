//! Connections over TLS to any of a credential's nodes.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::Client;
use super::transport::Link;
use crate::connect::CONNECT_TIMEOUT;
use crate::credential::encode_key;
use crate::sessions::{SignIn, SignedIn};
use crate::{AccessView, ClientError, Credential, CredentialKind, PageView, Target, tls};

/// Time after which the next address is tried in parallel.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// The credential of a client, and its choice of node.
#[derive(Debug)]
pub(super) struct Remote {
    credential: Credential,
    /// The only address to use, if the user has specified one.
    fixed: Option<String>,
    /// The address that last worked. Uploads and the submit that follows them must reach the same node.
    last: Option<String>,
    on_update: OnUpdate,
}

struct OnUpdate(Box<dyn Fn(&Credential) + Send>);

impl std::fmt::Debug for OnUpdate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("OnUpdate")
    }
}

impl Remote {
    /// The addresses in the order in which they are tried. The first node is random, so that a client also hears of an
    /// expulsion that one node denies. A one-time line starts with the node that issued it.
    fn addresses(&self) -> Vec<String> {
        if let Some(fixed) = &self.fixed {
            return vec![fixed.clone()];
        }
        let mut nodes: Vec<_> = self.credential.nodes().iter().collect();
        if self.credential.kind() != CredentialKind::Invite {
            let random = RandomState::new();
            nodes.sort_by_key(|node| random.hash_one(&node.id));
        }
        let mut addresses: Vec<String> = self.last.iter().cloned().collect();
        for address in nodes.into_iter().flat_map(|node| &node.addresses) {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }
}

impl Client {
    /// Creates a client that uses TLS, accepts only the nodes of `credential`, and fails over between them. With
    /// `address`, it connects only there.
    ///
    /// Each new connection compares the nodes with the membership log. `on_update` receives the changed credential.
    pub fn tls(
        credential: Credential,
        address: Option<String>,
        on_update: impl Fn(&Credential) + Send + 'static,
    ) -> Self {
        let listed = credential.nodes().iter().flat_map(|node| &node.addresses);
        let addr = address.iter().chain(listed).next().cloned();
        let is_token = credential.kind() == CredentialKind::Token;
        let mut client = Self::new(Target::Tcp {
            addr: addr.unwrap_or_default(),
            token: is_token.then(|| credential.bearer()),
        });
        client.remote = Some(Arc::new(Mutex::new(Remote {
            credential,
            fixed: address,
            last: None,
            on_update: OnUpdate(Box::new(on_update)),
        })));
        client
    }

    /// Whether the client uses TLS.
    pub const fn is_tls(&self) -> bool {
        self.remote.is_some()
    }

    /// Returns the HTTPS address and the token of a link that signs one browser in as this client's user, within five
    /// minutes. The client must use TLS.
    pub async fn sign_in_link(&self) -> Result<PageView, ClientError> {
        let request = SignIn {
            link: true,
            ..SignIn::default()
        };
        let SignedIn { token, .. } = self.post("/v1/sessions", Some(&request)).await?;
        // Only the node that responded accepts the token.
        let address = self.remote.as_ref().and_then(|it| it.lock().last.clone());
        let address = address.ok_or_else(|| self.broken("a link needs a connection over TLS"))?;
        Ok(PageView { address, token })
    }

    /// Returns a client that never connects to the node with this ID. Without TLS, it is the same client.
    #[must_use]
    pub fn avoiding(&self, node: &str) -> Self {
        let Some(remote) = &self.remote else {
            return self.clone();
        };
        let remote = remote.lock();
        let mut credential = remote.credential.clone();
        let others = credential.nodes().iter().filter(|it| it.id != node);
        credential.update_nodes(&others.cloned().collect::<Vec<_>>());
        Self::tls(credential, remote.fixed.clone(), |_| {})
    }

    /// Connects to the first node that accepts the credential.
    pub(super) async fn dial_any(&self, remote: &Mutex<Remote>) -> Result<Link, ClientError> {
        let (credential, addresses, is_sticky) = {
            let remote = remote.lock();
            let is_sticky = remote.last.is_some();
            (remote.credential.clone(), remote.addresses(), is_sticky)
        };
        let mut waiting = addresses.iter();
        let mut attempts = FuturesUnordered::new();
        let (mut problems, mut refusal) = (Vec::new(), None);
        loop {
            let delay = match is_sticky && problems.is_empty() {
                true => CONNECT_TIMEOUT,
                false => NEXT_ADDRESS_DELAY,
            };
            if let Some(address) = waiting.next() {
                let attempt = self.attempt(remote, &credential, address);
                let attempt = tokio::time::timeout(CONNECT_TIMEOUT, attempt);
                attempts.push(async move { (address, attempt.await) });
            }
            let Ok(finished) = tokio::time::timeout(delay, attempts.next()).await else {
                continue;
            };
            match finished {
                None => break,
                Some((_, Ok(Ok(link)))) => return Ok(link),
                // Another node may already know a new credential.
                Some((_, Ok(Err(error @ ClientError::Refused(_))))) => refusal = Some(error),
                Some((address, Ok(Err(ClientError::Broken { problem, .. })))) => {
                    problems.push(format!("{address}: {problem}"));
                }
                Some((address, _)) => problems.push(format!("{address}: timed out")),
            }
        }
        Err(refusal.unwrap_or_else(|| ClientError::NoDaemon {
            at: "any of its addresses".to_owned(),
            remedy: match problems.is_empty() {
                true => {
                    "the credential lists no usable node; ask an admin for a new one".to_owned()
                }
                false => problems.join("; "),
            },
            source: io::ErrorKind::NotConnected.into(),
        }))
    }

    async fn attempt(
        &self,
        remote: &Mutex<Remote>,
        credential: &Credential,
        address: &str,
    ) -> Result<Link, ClientError> {
        let stream = handshake(credential, address).await;
        let (stream, node) = stream.map_err(|error| self.broken(describe(&error)))?;
        let mut link = self.link(stream, "localhost".to_owned()).await?;
        let mut current = credential.nodes().to_vec();
        if credential.kind() != CredentialKind::Invite {
            let known: Vec<_> = current.iter().map(|node| node.id.as_str()).collect();
            let path = format!("/v1/access?nodes={}", known.join(","));
            current = self.get_on::<AccessView>(&mut link, &path).await?.nodes;
            if !current.iter().any(|listed| listed.id == node) {
                return Err(self.broken("the node is no longer an admin node"));
            }
        }
        let mut remote = remote.lock();
        remote.last = Some(address.to_owned());
        remote.credential.update_nodes(&current);
        remote.credential.add_address(&node, address);
        if remote.credential != *credential {
            remote.on_update.0(&remote.credential);
        }
        Ok(link)
    }
}

/// Returns the connection and the ID of the node.
async fn handshake(
    credential: &Credential,
    address: &str,
) -> io::Result<(tokio_rustls::client::TlsStream<TcpStream>, String)> {
    let config = tls::client_config(credential).map_err(io::Error::other)?;
    let stream = starling_lookup::connect(address).await?;
    stream.set_nodelay(true)?;
    let name = ServerName::from(stream.peer_addr()?.ip());
    let connector = TlsConnector::from(Arc::new(config));
    let stream = connector.connect(name, stream).await?;
    let certificates = stream.get_ref().1.peer_certificates();
    let key = certificates.and_then(|chain| tls::key_of(chain.first()?));
    let key = key.ok_or_else(|| io::Error::other(tls::UNKNOWN_NODE))?;
    Ok((stream, encode_key(&key)))
}

fn describe(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(inner) if tls::UNKNOWN_NODE == *inner => {
            "the server's key is not that of a known admin node".to_owned()
        }
        _ => error.to_string(),
    }
}
