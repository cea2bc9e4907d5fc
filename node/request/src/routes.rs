//! Converts ingress routes with options.

use starling_api::{
    ApiError, BasicAuthRequest, ForwardAuthRequest, PathMatch, RouteProtocol, RouteRequest,
};
use starling_spec::SpecError;
use starling_spec::route::{self, BasicAuth, ForwardAuth, Protocol, Route};

use crate::from_spec_error;

/// Parses the routes. [`crate::publish::fill_in`] sets omitted ports once the rest of the job is converted.
pub(crate) fn from_request(routes: Vec<RouteRequest>) -> Result<Vec<Route>, ApiError> {
    let routes = routes.into_iter().map(route_from_request);
    routes.collect::<Result<_, _>>().map_err(from_spec_error)
}

fn route_from_request(request: RouteRequest) -> Result<Route, SpecError> {
    let path_match = match request.path_match {
        Some(PathMatch::Exact) => route::PathMatch::Exact,
        Some(PathMatch::StartsWith) => route::PathMatch::StartsWith,
        None | Some(PathMatch::Prefix) => route::PathMatch::Prefix,
    };
    let mut route = Route::parse(&request.publish, path_match)?;
    let options = &mut route.options;
    options.https_only = request.https_only;
    let allow = request.allow.iter().map(|range| range.parse());
    options.allow = allow.collect::<Result<_, _>>()?;
    options.basic_auth = request.basic_auth.map(|request| BasicAuth {
        users: request.users,
        realm: request.realm,
        user_header: request.user_header,
        remove_header: request.remove_header,
    });
    options.forward_auth = request.forward_auth.map(|request| ForwardAuth {
        url: request.url,
        request_headers: request.request_headers,
        response_headers: request.response_headers,
    });
    options.strip_prefix = request.strip_prefix;
    options.request_headers = request.request_headers;
    options.response_headers = request.response_headers;
    options.protocol = match request.protocol {
        Some(RouteProtocol::H2c) => Protocol::H2c,
        Some(RouteProtocol::Https) => Protocol::Https,
        None | Some(RouteProtocol::Http) => Protocol::Http,
    };
    Ok(route)
}

/// Returns the requests that produce these routes.
pub(crate) fn into_request(routes: &[Route]) -> Vec<RouteRequest> {
    routes.iter().map(route_into_request).collect()
}

fn route_into_request(route: &Route) -> RouteRequest {
    let mut request = RouteRequest::new(route.name.to_string());
    request.path_match = match route.path_match {
        route::PathMatch::Exact => Some(PathMatch::Exact),
        route::PathMatch::StartsWith => Some(PathMatch::StartsWith),
        _ => None,
    };
    let options = route.options.clone();
    request.https_only = options.https_only;
    request.allow = options.allow.iter().map(ToString::to_string).collect();
    request.basic_auth = options.basic_auth.map(|auth| BasicAuthRequest {
        users: auth.users,
        realm: auth.realm,
        user_header: auth.user_header,
        remove_header: auth.remove_header,
    });
    request.forward_auth = options.forward_auth.map(|auth| ForwardAuthRequest {
        url: auth.url,
        request_headers: auth.request_headers,
        response_headers: auth.response_headers,
    });
    request.strip_prefix = options.strip_prefix;
    request.request_headers = options.request_headers;
    request.response_headers = options.response_headers;
    request.protocol = match options.protocol {
        Protocol::H2c => Some(RouteProtocol::H2c),
        Protocol::Https => Some(RouteProtocol::Https),
        _ => None,
    };
    request
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn every_option_round_trips() {
        let mut route = RouteRequest::new("*.example.com/api/=80");
        route.path_match = Some(PathMatch::Exact);
        route.https_only = true;
        route.allow = vec!["10.0.0.0/8".into(), "::1".into()];
        let basic = route.basic_auth.insert(BasicAuthRequest::default());
        basic.users = vec!["me:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=".into()];
        basic.realm = Some("home".into());
        basic.user_header = Some("X-User".into());
        basic.remove_header = true;
        let forward = route.forward_auth.insert(ForwardAuthRequest::default());
        forward.url = "http://auth:9091/verify".into();
        forward.request_headers = vec!["Cookie".into()];
        forward.response_headers = vec!["Remote-User".into()];
        route.strip_prefix = vec!["/api".into()];
        route.request_headers = [("X-A".into(), "1".into())].into();
        route.response_headers = [("Server".into(), String::new())].into();
        route.protocol = Some(RouteProtocol::H2c);
        let routes = from_request(vec![route.clone()]).unwrap();
        assert_eq!(routes[0].options.check(), Ok(()));
        assert_eq!(into_request(&routes), [route]);
    }
}
