//! A service's `ports`, in their short and their long form.

use std::ops::RangeInclusive;

use super::problems::Problems;
use super::read::{items, scalar};
use super::yaml::{Fault, Node, Value};
use crate::budget::Budget;

/// Maximum number of ports in a range. A larger range is probably a typo.
const MAX_RANGE: u16 = 64;

/// Returns a service's ports, each as `HOST_PORT:CONTAINER_PORT`.
pub(super) fn ports(node: &Node, problems: &mut Problems) -> Result<Vec<String>, Fault> {
    let mut ports = Vec::new();
    for node in items(node, "`ports`")? {
        let read = entry(node, problems);
        if let Some(range) = problems.check(read)
            && problems.budget.take_each(
                range.inside.len(),
                range.address.len() + range.protocol.len(),
            )
        {
            ports.extend(range.each());
        }
    }
    Ok(ports)
}

/// Returns the entries of `expose`, each as `PORT/PROTOCOL`.
pub(super) fn exposed(node: &Node, problems: &mut Problems) -> Result<Vec<String>, Fault> {
    let mut ports = Vec::new();
    for node in items(node, "`expose`")? {
        let range = short_port(&scalar(node)?).map_err(|problem| Fault::new(node.line, problem))?;
        let protocol = if range.protocol.is_empty() {
            "/tcp"
        } else {
            &range.protocol
        };
        if problems
            .budget
            .take_each(range.inside.len(), 4 * protocol.len())
        {
            ports.extend(range.inside.clone().map(|port| format!("{port}{protocol}")));
        }
    }
    Ok(ports)
}

/// The ports of one entry.
struct Range {
    /// Empty, or ends with `:`.
    address: String,
    /// The first port on the node. `None` if the node chooses them.
    outside: Option<u16>,
    inside: RangeInclusive<u16>,
    /// Empty, or starts with `/`.
    protocol: String,
}

impl Range {
    fn each(&self) -> impl Iterator<Item = String> {
        self.inside.clone().map(|inside| {
            let outside = self
                .outside
                .map_or(0, |first| first + (inside - self.inside.start()));
            format!("{}{outside}:{inside}{}", self.address, self.protocol)
        })
    }
}

/// Returns the same text for all ways to write a port.
pub(super) fn identity(node: &Node) -> Option<String> {
    let Range {
        address,
        outside,
        inside,
        protocol,
    } = entry(node, &mut Problems::new(&Budget::default())).ok()?;
    let (address, protocol) = (
        address.trim_start_matches("0.0.0.0:"),
        protocol.trim_end_matches("/tcp"),
    );
    Some(format!("{address}{outside:?}:{inside:?}{protocol}"))
}

fn entry(node: &Node, problems: &mut Problems) -> Result<Range, Fault> {
    let text = match node.value {
        Value::Map(_) => long_port(node, problems)?,
        _ => scalar(node)?,
    };
    short_port(&text).map_err(|problem| Fault::new(node.line, problem))
}

/// Parses `[[ADDRESS:]HOST_PORT:]CONTAINER_PORT[/PROTOCOL]`. The ports may be ranges of equal length. Without a host
/// port, the node chooses one.
fn short_port(text: &str) -> Result<Range, String> {
    let (numbers, protocol) = match text.split_once('/') {
        Some((numbers, protocol)) => (numbers, format!("/{}", protocol.to_ascii_lowercase())),
        None => (text, String::new()),
    };
    let (outside, inside) = numbers.rsplit_once(':').unwrap_or(("", numbers));
    let (address, outside) = match outside.rsplit_once(':') {
        Some(("", outside)) => (String::new(), outside),
        Some((address, outside)) => (format!("{address}:"), outside),
        None => (String::new(), outside),
    };
    let outside = (!["", "0"].contains(&outside)).then(|| range(outside));
    let (outside, inside) = (outside.transpose()?, range(inside)?);
    if outside.as_ref().is_some_and(|it| it.len() != inside.len()) {
        return Err(format!("`{text}`: the ranges differ in length"));
    }
    let outside = outside.map(|it| *it.start());
    Ok(Range {
        address,
        outside,
        inside,
        protocol,
    })
}

fn range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let number = |text: &str| text.parse::<u16>().ok().filter(|number| *number > 0);
    match (number(first), number(last)) {
        (Some(first), Some(last)) if first <= last && last - first < MAX_RANGE => Ok(first..=last),
        (Some(_), Some(_)) => Err(format!(
            "`{text}` is not a valid port range (maximum {MAX_RANGE} ports)"
        )),
        _ => Err(format!("`{text}`: a port must be a number from 1 to 65535")),
    }
}

/// Converts the long form to the short form.
fn long_port(node: &Node, problems: &mut Problems) -> Result<String, Fault> {
    let (mut inside, mut outside) = (None, "0".to_owned());
    let (mut address, mut protocol) = (String::new(), String::new());
    problems.section(node, "ports", |key, node, _| {
        match key {
            "target" => inside = Some(scalar(node)?),
            "published" => outside = scalar(node)?,
            "host_ip" => address = format!("{}:", scalar(node)?),
            "protocol" => protocol = format!("/{}", scalar(node)?),
            "mode" if scalar(node)? == "host" => {}
            _ => return Ok(false),
        }
        Ok(true)
    });
    let inside = inside.ok_or_else(|| Fault::new(node.line, "the port has no `target`"))?;
    Ok(format!("{address}{outside}:{inside}{protocol}"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    fn short_port(text: &str) -> Result<Vec<String>, String> {
        Ok(super::short_port(text)?.each().collect())
    }

    #[test]
    fn short_ports_may_be_ranges() {
        assert_eq!(short_port("8080:80").unwrap(), ["8080:80"]);
        assert_eq!(
            short_port("127.0.0.1:53:53/udp").unwrap(),
            ["127.0.0.1:53:53/udp"]
        );
        assert_eq!(
            short_port("8000-8001:80-81/tcp").unwrap(),
            ["8000:80/tcp", "8001:81/tcp"]
        );
        for (text, dynamic) in [
            ("80", "0:80"),
            ("0:80", "0:80"),
            ("10.0.0.1::53/udp", "10.0.0.1:0:53/udp"),
        ] {
            assert_eq!(short_port(text).unwrap(), [dynamic]);
        }
        for text in [
            "8000-8001:80",
            "1-65535:1-65535",
            "x:80",
            "80:0",
            "2-1:2-1",
            "::",
        ] {
            assert!(short_port(text).is_err(), "{text}");
        }
    }
}
