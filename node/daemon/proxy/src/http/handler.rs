//! Handles one request: finds its route, applies the route's options and forwards it.

use std::sync::Arc;

use axum::body::Body;
use hyper::body::Incoming;
use hyper::header::AUTHORIZATION;
use hyper::http::request;
use hyper::{Request, Response, StatusCode};
use starling_wire::route::IpRange;

use crate::http::basic_auth::Passwords;
use crate::http::forward::forward;
use crate::http::head::{self, Origin};
use crate::http::pool::Pool;
use crate::http::reply::{self, Reply};
use crate::http::routing::Match;
use crate::http::server::ClientConnection;
use crate::http::site::Site;
use crate::http::{forward_auth, path};

/// The state that all requests share.
pub(crate) struct Handler<S> {
    pub(crate) site: S,
    pub(crate) trusted_proxies: Vec<IpRange>,
    /// The port in redirects to HTTPS.
    pub(crate) https_port: u16,
    pub(crate) passwords: Arc<Passwords>,
    pub(crate) pool: Pool,
}

impl<S: Site> Handler<S> {
    /// Responds to a request. An upgraded connection retains `connection`.
    pub(crate) async fn handle(
        &self,
        request: Request<Incoming>,
        connection: &Arc<ClientConnection>,
    ) -> Result<Response<Body>, Reply> {
        let ((mut parts, body), client) = (request.into_parts(), connection.client);
        let authority = head::host(&parts).ok_or(StatusCode::BAD_REQUEST)?;
        let host = head::plain_host(&authority).ok_or(StatusCode::BAD_REQUEST)?;
        let path = path::normalize(parts.uri.path()).ok_or(StatusCode::BAD_REQUEST)?;
        let origin = head::for_task(&mut parts, &authority, client, &self.trusted_proxies);
        head::set_path(&mut parts, &path)?;
        if !client.is_secure
            && let Some(answer) = self.site.challenge(&path).await
        {
            return Ok(reply::text(answer));
        }
        if !origin.is_secure && self.site.has_certificate(&host) {
            return Ok(self.redirect(&host, &parts));
        }
        let matched = self.site.route(&host, &path).await?;
        if matched.is_ambiguous(&host, &path) {
            return Err(StatusCode::BAD_REQUEST.into());
        }
        let options = &matched.route().options;
        if !origin.is_secure && options.https_only {
            return Ok(self.redirect(&host, &parts));
        }
        self.admit(&matched, origin, &mut parts).await?;
        if let Some((prefix, rest)) = path::strip_prefix(&path, &options.strip_prefix) {
            head::set(&mut parts.headers, "x-forwarded-prefix", prefix);
            head::set_path(&mut parts, rest)?;
        }
        for (name, value) in &options.request_headers {
            head::set(&mut parts.headers, name, value);
        }
        let (request, route) = (Request::from_parts(parts, body), (&matched, &*host, &*path));
        let mut response = forward(self, request, route, connection).await?;
        for (name, value) in &options.response_headers {
            head::set(response.headers_mut(), name, value);
        }
        Ok(response)
    }

    /// Applies the access rules of a route.
    async fn admit(
        &self,
        matched: &Match,
        origin: Origin,
        request: &mut request::Parts,
    ) -> Result<(), Reply> {
        let options = &matched.route().options;
        let is_allowed = |address| options.allow.iter().any(|range| range.contains(address));
        if !options.allow.is_empty() && !origin.address.is_some_and(is_allowed) {
            return Err(StatusCode::FORBIDDEN.into());
        }
        if let Some(auth) = &options.basic_auth {
            let user = Box::pin(self.passwords.authenticate(auth, &request.headers)).await?;
            if auth.remove_header {
                request.headers.remove(AUTHORIZATION);
            }
            if let Some(name) = &auth.user_header {
                head::set(&mut request.headers, name, user);
            }
        }
        if let Some(auth) = &options.forward_auth {
            // Boxed, so that other requests do not allocate its state.
            Box::pin(forward_auth::authorize(&self.site, matched, auth, request)).await?;
        }
        Ok(())
    }

    fn redirect(&self, host: &str, request: &request::Parts) -> Response<Body> {
        let target = &request.uri;
        reply::redirect(&match self.https_port {
            443 => format!("https://{host}{target}"),
            port => format!("https://{host}:{port}{target}"),
        })
    }
}
