//! Converts the options for the container runtime.

use std::collections::BTreeMap;

use starling_api::{DeviceRequest, NetworkRequest, RuntimeRequest};
use starling_spec::RuntimeOptions;
use starling_spec::runtime::NetworkOptions;

pub(crate) fn from_request(request: RuntimeRequest) -> RuntimeOptions {
    let RuntimeRequest {
        tty,
        stdin_open,
        no_network,
        external_networks,
        internal_networks,
        network_options,
        dns,
        dns_search,
        dns_options,
        ulimits,
        cpu_shares,
        memory_swap,
        ipc,
        runtime,
        security,
        own_volumes,
        device_requests,
    } = request;
    let devices = device_requests.into_iter();
    RuntimeOptions {
        tty: tty.unwrap_or_default(),
        stdin_open: stdin_open.unwrap_or_default(),
        no_network: no_network.unwrap_or_default(),
        external_networks: external_networks.into_iter().collect(),
        internal_networks: internal_networks.into_iter().collect(),
        network_options: network_options
            .into_iter()
            .map(network_from_request)
            .collect(),
        extended_aliases: BTreeMap::new(),
        dns,
        dns_search,
        dns_options,
        ulimits,
        cpu_shares,
        memory_swap,
        ipc,
        runtime,
        security,
        own_volumes,
        device_requests: devices
            .map(
                |DeviceRequest {
                     driver,
                     count,
                     ids,
                     capabilities,
                 }| starling_spec::DeviceRequest {
                    driver: driver.unwrap_or_default(),
                    count: count.unwrap_or_default(),
                    ids,
                    capabilities,
                },
            )
            .collect(),
    }
}

/// Returns the request for `options`, or `None` if all have their defaults.
pub(crate) fn into_request(options: RuntimeOptions) -> Option<RuntimeRequest> {
    let RuntimeOptions {
        tty,
        stdin_open,
        no_network,
        external_networks,
        internal_networks,
        network_options,
        dns,
        dns_search,
        dns_options,
        ulimits,
        cpu_shares,
        memory_swap,
        ipc,
        runtime,
        security,
        own_volumes,
        device_requests,
        // They are part of the request's `networks`.
        extended_aliases: _,
    } = options;
    let devices = device_requests.into_iter();
    let request = RuntimeRequest {
        tty: tty.then_some(true),
        stdin_open: stdin_open.then_some(true),
        no_network: no_network.then_some(true),
        external_networks: external_networks.into_iter().collect(),
        internal_networks: internal_networks.into_iter().collect(),
        network_options: network_options
            .into_iter()
            .map(network_into_request)
            .collect(),
        dns,
        dns_search,
        dns_options,
        ulimits,
        cpu_shares,
        memory_swap,
        ipc,
        runtime,
        security,
        own_volumes,
        device_requests: devices
            .map(
                |starling_spec::DeviceRequest {
                     driver,
                     count,
                     ids,
                     capabilities,
                 }| DeviceRequest {
                    driver: (!driver.is_empty()).then_some(driver),
                    count: (count != 0).then_some(count),
                    ids,
                    capabilities,
                },
            )
            .collect(),
    };
    (request != RuntimeRequest::default()).then_some(request)
}

fn network_from_request((name, request): (String, NetworkRequest)) -> (String, NetworkOptions) {
    let options = NetworkOptions {
        driver_options: request.driver_options,
        ipv6: request.ipv6.unwrap_or_default(),
        subnets: request.subnets,
        addresses: request.addresses,
    };
    (name, options)
}

fn network_into_request((name, options): (String, NetworkOptions)) -> (String, NetworkRequest) {
    let request = NetworkRequest {
        driver_options: options.driver_options,
        ipv6: options.ipv6.then_some(true),
        subnets: options.subnets,
        addresses: options.addresses,
    };
    (name, request)
}
