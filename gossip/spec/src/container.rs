//! Container settings of a job.

// Only the address type is used; `core` has no sockets.
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use core::net::Ipv4Addr;
use serde::{Deserialize, Serialize};
use starling_types::newer::extensible;

use crate::error::SpecError;
use crate::health::HealthCheck;
use crate::image::ResolvedImage;
pub use crate::mount::Volume;
use crate::runtime::Runtime;

/// Maximum length of an image reference, in bytes.
pub const MAX_IMAGE: usize = 255;
/// Minimum memory limit that container runtimes accept, in bytes.
pub const MIN_MEMORY: u64 = 6 << 20;
/// Maximum number of entries in a list such as a task's volumes or ports.
pub const MAX_LISTED: usize = 64;

/// When an image is pulled from its registry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Pull {
    /// Only if the node does not have the image.
    #[default]
    #[serde(rename = "missing")]
    Missing,
    /// Never. The image must already be on the node.
    #[serde(rename = "never")]
    Never,
    /// Before each start.
    #[serde(rename = "always")]
    Always,
}

extensible!(Pull, Pull::default());

/// Container settings of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Container {
    /// The image, by name and tag or digest.
    pub image: String,
    /// The pull policy.
    pub pull: Pull,
    /// The CPU architectures, as nodes name them, that can run an image which exists only in the cluster. Empty if
    /// unknown. The node that accepts the job fills this in.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub processors: Vec<String>,
    /// The images that `image` named when this version of the job was submitted.
    #[serde(skip_serializing_if = "ResolvedImage::is_empty")]
    pub resolved: ResolvedImage,
    /// Overrides the image's entry point.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entrypoint: Option<Vec<String>>,
    /// Whether the root file system is read-only.
    pub read_only: bool,
    /// Maximum number of processes and threads. `None` is unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pids: Option<u32>,
    /// Mounted volumes and directories.
    pub volumes: Vec<Volume>,
    /// The group that owns the volumes of all containers of the task. Set only on the main container.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fs_group: Option<u32>,
    /// Ports published on the node.
    pub ports: Vec<Port>,
    /// The health check. `None` uses the image's check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthCheck>,
    /// Privileges, host names, networks and other runtime settings.
    #[serde(skip_serializing_if = "Runtime::is_default")]
    pub runtime: Runtime,
}

/// The transport protocol of a port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Transport {
    /// TCP.
    #[default]
    #[serde(rename = "tcp")]
    Tcp,
    /// UDP.
    #[serde(rename = "udp")]
    Udp,
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        })
    }
}

/// A port of the node that is forwarded to the container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Port {
    /// The address to listen on. `None` listens on all addresses of the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<Ipv4Addr>,
    /// The node's port. With 0 the node chooses a free port for each task.
    pub host: u16,
    /// The container's port.
    pub inside: u16,
    /// TCP or UDP.
    pub transport: Transport,
}

impl Port {
    /// Whether the two ports conflict on one node.
    pub fn bars(&self, other: &Self) -> bool {
        let (one, other_one) = (self.address, other.address);
        let everywhere = |address: Option<Ipv4Addr>| address.is_none_or(|a| a.is_unspecified());
        let meet = everywhere(one) || everywhere(other_one) || one == other_one;
        self.host == other.host && self.transport == other.transport && meet
    }
}

impl Container {
    /// Checks every range that does not depend on a node.
    pub(crate) fn check(&self) -> Result<(), SpecError> {
        check_image(&self.image)?;
        let words = self.entrypoint.iter().flatten();
        let nul = words.clone().any(|word| word.contains('\0'));
        if nul || (self.entrypoint.is_some() && words.count() == 0) {
            return Err(SpecError::new(
                "entrypoint",
                "the entry point is empty or contains a NUL byte",
                "specify a program and its arguments, or omit it to use the image's entry point",
            ));
        }
        if self.pids == Some(0) {
            return Err(SpecError::new(
                "pids",
                "the limit is zero",
                "specify at least 1, or omit it",
            ));
        }
        if self
            .fs_group
            .is_some_and(|group| i32::try_from(group).is_err())
        {
            return Err(SpecError::new(
                "fs_group",
                "the group ID is too large",
                format!("specify 0 to {}", i32::MAX),
            ));
        }
        let lists = [("volumes", self.volumes.len()), ("ports", self.ports.len())];
        for (field, length) in lists {
            if length > MAX_LISTED {
                return Err(SpecError::new(
                    field,
                    format!("too many entries ({length})"),
                    format!("specify at most {MAX_LISTED}"),
                ));
            }
        }
        let mut targets: Vec<_> = self.volumes.iter().map(|v| v.target.as_str()).collect();
        targets.sort_unstable();
        if let Some(twice) = targets.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(SpecError::new(
                "volumes",
                format!("two volumes are mounted at {}", twice[0]),
                "use a different path for each",
            ));
        }
        // A decoded value has not necessarily passed the text parser's checks.
        for volume in &self.volumes {
            volume.to_string().parse::<Volume>()?;
        }
        for port in &self.ports {
            port.to_string().parse::<Port>()?;
        }
        if let Some(health) = &self.health {
            health.check()?;
        }
        crate::options::ContainerOptions::parse(&self.runtime.labels)?.check()?;
        self.runtime.check()
    }

    /// Whether the container uses `fs_group`, `subpath` or `scope=task`.
    pub fn has_mount_options(&self) -> bool {
        let has_options = |volume: &Volume| volume.per_task || !volume.subpath.is_empty();
        self.fs_group.is_some() || self.volumes.iter().any(has_options)
    }

    /// The paths that get a volume without a name: those that the image declares or the job lists, unless something
    /// else is mounted there.
    pub fn anonymous_volumes(&self, declared: &[String]) -> BTreeSet<String> {
        let mounts = self.volumes.iter().map(|volume| volume.target.as_str());
        let tmpfs = self.runtime.tmpfs.iter();
        let tmpfs = tmpfs.filter_map(|text| text.split(':').next());
        let mounted: BTreeSet<String> = mounts.chain(tmpfs).map(clean_path).collect();
        let listed = declared.iter().chain(&self.runtime.options.own_volumes);
        let paths = listed.filter(|path| path.starts_with('/'));
        let paths = paths.map(|path| clean_path(path));
        paths.filter(|path| !mounted.contains(path)).collect()
    }

    /// The image name without registry, namespace and digest.
    pub(crate) fn short_image(&self) -> &str {
        let name = self.image.split('@').next().unwrap_or_default();
        name.rsplit('/').next().unwrap_or(name)
    }
}

/// Removes repeated and trailing slashes from an absolute path.
pub(crate) fn clean_path(path: &str) -> String {
    let parts = path.split('/').filter(|part| !["", "."].contains(part));
    format!("/{}", parts.collect::<Vec<_>>().join("/"))
}

/// The parts of an image reference, which need not be valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImageName<'a> {
    /// The registry and the repository.
    pub path: &'a str,
    /// The tag, without its colon.
    pub tag: Option<&'a str>,
    /// The digest, without its `@`.
    pub digest: Option<&'a str>,
}

impl<'a> ImageName<'a> {
    /// Splits a reference.
    pub fn of(image: &'a str) -> Self {
        let (name, digest) = match image.split_once('@') {
            Some((name, digest)) => (name, Some(digest)),
            None => (image, None),
        };
        // A colon before the last slash belongs to a registry's port.
        let (path, tag) = match name.rsplit_once(':') {
            Some((path, tag)) if !tag.contains('/') => (path, Some(tag)),
            _ => (name, None),
        };
        Self { path, tag, digest }
    }
}

/// Checks that `image` is a valid image reference. The tag and the digest are optional.
pub fn check_image(image: &str) -> Result<(), SpecError> {
    let wrong = |problem: String| {
        Err(SpecError::new(
            "image",
            problem,
            "write NAME:TAG or NAME@sha256:DIGEST, for example `alpine:3.20` or \
             `registry.lan:5000/team/app:1.4`",
        ))
    };
    if image.is_empty() || image.len() > MAX_IMAGE {
        return wrong(format!(
            "the image name is empty or longer than {MAX_IMAGE} bytes"
        ));
    }
    let shown = || image.escape_debug().take(60).collect::<String>();
    let ImageName { path, tag, digest } = ImageName::of(image);
    if let Some(digest) = digest {
        let hex = digest.strip_prefix("sha256:").unwrap_or_default();
        if hex.len() != 64 || !hex.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f')) {
            return wrong(format!("`{}` has an invalid sha256 digest", shown()));
        }
    }
    if let Some(tag) = tag {
        let word = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let good = tag.starts_with(word) && tag.chars().all(|c| word(c) || ".-".contains(c));
        if !good || tag.len() > 128 {
            return wrong(format!("`{}` has an invalid tag", shown()));
        }
    }
    let (registry, rest) = match path.split_once('/') {
        Some((first, rest)) if first.contains(['.', ':']) || first == "localhost" => {
            (Some(first), rest)
        }
        _ => (None, path),
    };
    let registry_is_good = registry.is_none_or(|registry| {
        let letter = |c: char| c.is_ascii_alphanumeric() || ".-:".contains(c);
        registry.starts_with(|c: char| c.is_ascii_alphanumeric()) && registry.chars().all(letter)
    });
    let part = |part: &str| {
        let edge = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
        part.starts_with(edge)
            && part.ends_with(edge)
            && part.chars().all(|c| edge(c) || "._-".contains(c))
    };
    if !registry_is_good || !rest.split('/').all(part) {
        return wrong(format!("`{}` is not a valid image name", shown()));
    }
    Ok(())
}

impl FromStr for Port {
    type Err = SpecError;

    fn from_str(text: &str) -> Result<Self, SpecError> {
        let wrong = |problem: &str| {
            let shown: String = text.escape_debug().take(60).collect();
            SpecError::new(
                "ports",
                format!("`{shown}`: {problem}"),
                "write [IPV4_ADDRESS:]NODE_PORT:TASK_PORT[/udp], for example `8080:80` or `127.0.0.1:5353:53/udp`; NODE_PORT 0 chooses a free port",
            )
        };
        let (numbers, transport) = match text.split_once('/') {
            None => (text, Transport::Tcp),
            Some((numbers, "tcp")) => (numbers, Transport::Tcp),
            Some((numbers, "udp")) => (numbers, Transport::Udp),
            Some(_) => return Err(wrong("the protocol must be `tcp` or `udp`")),
        };
        let parts: Vec<&str> = numbers.split(':').collect();
        let (address, host, inside) = match parts[..] {
            [host, inside] => (None, host, inside),
            [address, host, inside] => {
                let parsed = address.parse::<Ipv4Addr>();
                let address = parsed.map_err(|_| wrong("the first part is not an IPv4 address"))?;
                (Some(address), host, inside)
            }
            _ => return Err(wrong("expected two or three parts separated by `:`")),
        };
        let number = |text: &str| match text.parse::<u16>() {
            Ok(number) if number > 0 => Ok(number),
            _ => Err(wrong("a port must be a number from 1 to 65535")),
        };
        Ok(Self {
            address,
            host: if host == "0" { 0 } else { number(host)? },
            inside: number(inside)?,
            transport,
        })
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(address) = self.address {
            write!(f, "{address}:")?;
        }
        write!(f, "{}:{}", self.host, self.inside)?;
        match self.transport {
            Transport::Tcp => Ok(()),
            Transport::Udp => f.write_str("/udp"),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn image(name: &str) -> Container {
        Container {
            image: name.into(),
            ..Container::default()
        }
    }

    #[test]
    fn images_are_names_with_tags_or_digests() {
        let digest = format!("alpine@sha256:{}", "a1".repeat(32));
        for good in [
            "alpine",
            "alpine:3.20",
            "library/alpine",
            "localhost/app:x",
            "registry.lan:5000/team/app:1.4_b-2",
            "ghcr.io/a/b__c",
            &digest,
        ] {
            assert_eq!(image(good).check(), Ok(()), "{good}");
        }
        let long = "a".repeat(MAX_IMAGE + 1);
        for bad in [
            "",
            " ",
            "Alpine",
            "alpine:",
            "alpine: x",
            "a//b",
            "/a",
            "a/",
            "-a",
            "alpine@sha256:12",
            "alpine@md5:00",
            "reg istry.lan/a",
            "a:b:c",
            "a\nb",
            "../a",
            &long,
        ] {
            let error = image(bad).check().unwrap_err();
            assert!(error.field == "image" && !error.remedy.is_empty(), "{bad}");
            assert!(!error.to_string().contains('\n'), "{error}");
        }
    }

    #[test]
    fn volumes_and_ports_round_trip() {
        for text in [
            "/a:/b",
            "/a b:/b:ro",
            "data:/var/x",
            "a.b-c_d:/x:ro",
            "/a:/b:create",
            "/a:/b:ro,create",
            "data:/x:ro,lost=empty",
            "data:/x:ro,subpath=a/b c",
            "work:/x:scope=task,subpath=a",
        ] {
            assert_eq!(text.parse::<Volume>().unwrap().to_string(), text);
        }
        for text in [
            "80:81",
            "0:80",
            "1:65535/udp",
            "127.0.0.1:8080:80",
            "0.0.0.0:1:2/udp",
        ] {
            assert_eq!(text.parse::<Port>().unwrap().to_string(), text);
        }
        assert!(!"/a:/b:rw".parse::<Volume>().unwrap().read_only);
        let port = |text: &str| text.parse::<Port>().unwrap();
        for (one, other, bars) in [
            ("80:1", "80:2", true),
            ("80:1", "81:1", false),
            ("53:53", "53:53/udp", false),
            ("127.0.0.1:80:1", "80:1", true),
            ("127.0.0.1:80:1", "0.0.0.0:80:1", true),
            ("127.0.0.1:80:1", "127.0.0.2:80:1", false),
        ] {
            assert_eq!(port(one).bars(&port(other)), bars, "{one} {other}");
            assert_eq!(port(other).bars(&port(one)), bars, "{one} {other}");
        }
        for text in [
            "",
            "/a",
            "/a:b",
            "/a:/",
            "a:/b",
            "./a:/b",
            "/a:/b:x",
            "/a:/b:ro:z",
            "/a:/b:lost=empty",
            "/a:/b:scope=task",
            "data:/b:scope=task,lost=empty",
            "data:/b:subpath=",
            "data:/b:subpath=/etc",
            "data:/b:subpath=a/../..",
            "/a\n:/b",
        ] {
            assert_eq!(
                text.parse::<Volume>().unwrap_err().field,
                "volumes",
                "{text}"
            );
        }
        for text in [
            "",
            "80",
            "80:0",
            "80:65536",
            "x:80",
            "80:80/sctp",
            "::1:80:80",
            "1:2:3",
        ] {
            assert_eq!(text.parse::<Port>().unwrap_err().field, "ports", "{text}");
        }
    }

    #[test]
    fn errors_name_the_invalid_field() {
        type Mutation = fn(&mut Container);
        let cases: [(&str, Mutation); 5] = [
            ("entrypoint", |c| c.entrypoint = Some(vec![])),
            ("pids", |c| c.pids = Some(0)),
            ("volumes", |c| c.volumes = vec![Volume::default()]),
            ("volumes", |c| c.volumes = vec!["/a:/b".parse().unwrap(); 2]),
            ("ports", |c| c.ports = vec![Port::default(); MAX_LISTED + 1]),
        ];
        for (field, mutate) in cases {
            let mut container = image("a");
            mutate(&mut container);
            assert_eq!(container.check().unwrap_err().field, field);
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics_and_valid_text_round_trips(text in "\\PC{0,40}") {
            if let Ok(volume) = text.parse::<Volume>() {
                prop_assert_eq!(volume.to_string().parse::<Volume>().unwrap(), volume);
            }
            if let Ok(port) = text.parse::<Port>() {
                prop_assert_eq!(port.to_string().parse::<Port>().unwrap(), port);
            }
            let _ = check_image(&text);
        }
    }
}
