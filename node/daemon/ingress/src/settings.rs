//! Parses the values of ingress settings, from flags or from the API.

use starling_wire::route::IpRange;

/// An ACME certificate authority, or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acme(Option<String>);

impl Acme {
    /// The URL of its directory.
    pub fn directory(&self) -> Option<String> {
        self.0.clone()
    }
}

pub fn acme(text: &str) -> Result<Acme, String> {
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

pub fn ip_range(text: &str) -> Result<IpRange, &'static str> {
    let range = text.parse();
    range.map_err(|_| "expected an IP address, or a network such as 192.168.0.0/16")
}

pub fn email(text: &str) -> Result<String, String> {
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
