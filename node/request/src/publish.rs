//! Converts ingress routes.

use starling_api::ApiError;
use starling_spec::{JobSpec, Publish, Transport};

use crate::from_spec_error;

/// Parses the routes. [`fill_in`] sets omitted ports once the rest of the job is converted.
pub(crate) fn from_request(names: &[String]) -> Result<Vec<Publish>, ApiError> {
    let names = names.iter().map(|text| text.parse());
    names.collect::<Result<_, _>>().map_err(from_spec_error)
}

/// Sets omitted ports to the readiness port, or else to the job's only TCP port. With a dynamic port, they mean that.
pub(crate) fn fill_in(spec: &mut JobSpec) {
    if spec.expose.contains(&0) || spec.uses_image_port() {
        return;
    }
    let checked = spec.ready.as_ref().map(|ready| ready.port);
    let mut forwarded = spec
        .ports()
        .iter()
        .filter(|port| port.transport == Transport::Tcp);
    let only = forwarded
        .next()
        .filter(|_| forwarded.next().is_none())
        .map(|port| port.inside);
    let port = checked.filter(|port| *port != 0).or(only);
    let routes = spec.routes.iter_mut().map(|route| &mut route.name);
    let names = spec.publish.iter_mut().chain(routes);
    for published in names.filter(|published| published.port == 0) {
        published.port = port.unwrap_or_default();
    }
}
