//! Compares mounts, files, ports and networks.

use std::path::Path;

use serde_json::{Value, json};

use super::{Comparison, absolute, assignments, entries, list, text, texts};

impl Comparison<'_> {
    pub(super) fn mounts(&self, job: &Value) {
        let (mut volumes, mut anonymous) = (Vec::new(), Vec::new());
        let mut tmpfs: Vec<_> = texts(self.get("tmpfs")).collect();
        for mount in list(self.get("volumes")) {
            let (target, source) = (absolute(&text(&mount["target"])), text(&mount["source"]));
            let declared = &self.model["volumes"][&source];
            let source = match (
                text(&mount["type"]).as_str(),
                &declared["driver_opts"]["device"],
            ) {
                ("tmpfs", _) => {
                    let size = mount["tmpfs"]["size"]
                        .as_str()
                        .map(|size| format!(":size={size}"));
                    tmpfs.push(target + &size.unwrap_or_default());
                    continue;
                }
                _ if source.is_empty() => {
                    anonymous.push(target);
                    continue;
                }
                ("bind", _) => absolute(&source),
                (_, Value::String(device))
                    if text(&declared["driver_opts"]["o"]).contains("bind") =>
                {
                    absolute(device)
                }
                _ => text(&declared["name"]),
            };
            let subpath = text(&mount["volume"]["subpath"]);
            volumes.push(format!(
                "{source} {target} {} {subpath}",
                mount["read_only"] == true
            ));
        }
        let actual = texts(&job["volumes"]).map(|volume| {
            let mut parts = volume.split([':', ',']);
            let (source, target) = (
                parts.next().unwrap_or_default(),
                parts.next().unwrap_or_default(),
            );
            let source = if source.starts_with('/') {
                absolute(source)
            } else {
                source.to_owned()
            };
            let subpath = parts
                .clone()
                .find_map(|it| it.strip_prefix("subpath="))
                .unwrap_or_default();
            format!(
                "{source} {} {} {subpath}",
                absolute(target),
                parts.any(|it| it == "ro")
            )
        });
        self.same_set("volumes", actual, volumes);
        self.same_set(
            "own_volumes",
            texts(&job["engine"]["own_volumes"]).map(|it| absolute(&it)),
            anonymous,
        );
        // Compose prints the mode of a tmpfs as a decimal number, whatever its base in the file.
        let sized = |it: String| {
            it.split(",mode=")
                .next()
                .and_then(|it| it.split(":mode=").next())
                .map(str::to_owned)
        };
        self.same_set(
            "tmpfs",
            texts(&job["tmpfs"]).filter_map(sized),
            tmpfs.into_iter().filter_map(sized),
        );
        let devices = list(self.get("devices"))
            .map(|it| format!("{}:{}", text(&it["source"]), text(&it["target"])));
        let actual = texts(&job["devices"]).map(|it| {
            format!("{it}:{it}")
                .split(':')
                .take(2)
                .collect::<Vec<_>>()
                .join(":")
        });
        self.same_set("devices", actual, devices);
        let mut files = Vec::new();
        for (kind, directory) in [("configs", "/"), ("secrets", "/run/secrets")] {
            for file in list(self.get(kind)) {
                let (source, target) = (text(&file["source"]), file["target"].as_str());
                let dest = Path::new(directory).join(target.unwrap_or(&source));
                let mode = file["mode"]
                    .as_str()
                    .map_or("444", |mode| mode.trim_start_matches('0'));
                let declared = &self.model[kind][&source];
                let content = declared["file"]
                    .as_str()
                    .map_or_else(|| text(&declared["content"]), absolute);
                files.push((
                    format!("{} {mode}", dest.display()),
                    declared["environment"].is_null().then_some(content),
                ));
            }
        }
        // Compose does not print the content of a variable.
        let actual = list(&job["files"]).map(|file| {
            let place = format!("{} {}", text(&file["dest"]), text(&file["mode"]));
            let content = file["path"]
                .as_str()
                .map_or_else(|| text(&file["text"]), absolute);
            let is_hidden = files.contains(&(place.clone(), None));
            format!("{:?}", (place, (!is_hidden).then_some(content)))
        });
        self.same_set("files", actual, files.iter().map(|it| format!("{it:?}")));
    }

    pub(super) fn network(&self, job: &Value) {
        for (key, field) in [
            ("hostname", "hostname"),
            ("sysctls", "sysctls"),
            ("dns", "engine/dns"),
        ] {
            self.expect(job, field, self.get(key));
        }
        self.expect(job, "engine/dns_search", self.get("dns_search"));
        self.expect(job, "engine/dns_options", self.get("dns_opt"));
        self.expect_set(
            job,
            "extra_hosts",
            texts(self.get("extra_hosts")).map(|it| it.replacen('=', ":", 1)),
        );
        let mode = self.get("network_mode");
        self.expect(job, "host_network", &json!(mode == "host"));
        self.expect(job, "engine/no_network", &json!(mode == "none"));
        let ports = list(self.get("ports"))
            .filter(|_| mode != "host")
            .map(|port| {
                let address = port["host_ip"]
                    .as_str()
                    .map(|it| format!("{it}:"))
                    .unwrap_or_default();
                let protocol = if port["protocol"] == "udp" {
                    "/udp"
                } else {
                    ""
                };
                format!(
                    "{address}{}:{}{protocol}",
                    port["published"].as_str().unwrap_or("0"),
                    port["target"]
                )
            });
        let any = |port: String| port.trim_start_matches("0.0.0.0:").to_owned();
        self.same_set("ports", texts(&job["ports"]).map(any), ports.map(any));
        let links = entries(&self.model["services"]).flat_map(|(_, it)| texts(&it["links"]));
        let links =
            links.filter_map(|it| Some(it.strip_prefix(self.name)?.strip_prefix(':')?.to_owned()));
        let container = ["container_name", "hostname"]
            .into_iter()
            .filter_map(|key| self.get(key).as_str().map(str::to_owned));
        let names: Vec<_> = links
            .chain(container)
            .chain([self.name.to_owned()])
            .collect();
        if mode == "bridge" {
            // The job joins the project's default network instead of the runtime's.
            return;
        }
        let mut joined = Vec::new();
        for (key, own) in entries(self.get("networks")) {
            let network = &self.model["networks"][key];
            let name = text(&network["name"]);
            let aliases = names.iter().cloned().chain(texts(&own["aliases"]));
            self.expect_set(job, &format!("networks/{name}"), aliases);
            for (kind, field) in [
                ("external", "external_networks"),
                ("internal", "internal_networks"),
            ] {
                self.equal(
                    field,
                    &json!(texts(&job["engine"][field]).any(|it| it == name)),
                    &network[kind],
                );
            }
            let options = &job["engine"]["network_options"][&name];
            let expected = entries(&network["driver_opts"]).filter(|(key, _)| *key != "encrypted");
            self.same_set(
                "driver_options",
                assignments(entries(&options["driver_options"])),
                assignments(expected),
            );
            self.expect(options, "ipv6", &network["enable_ipv6"]);
            let actual = entries(&options["addresses"]).filter(|(_, it)| *it == self.name);
            let addresses = [&own["ipv4_address"], &own["ipv6_address"]]
                .into_iter()
                .filter(|it| !it.is_null());
            self.same_set(
                "addresses",
                actual.map(|(it, _)| it.to_owned()),
                addresses.map(text),
            );
            if !options["addresses"].is_null() {
                self.expect_set(
                    options,
                    "subnets",
                    list(&network["ipam"]["config"]).map(|it| text(&it["subnet"])),
                );
            }
            joined.push(name);
        }
        self.same_set(
            "networks",
            entries(&job["networks"]).map(|(name, _)| name.to_owned()),
            joined,
        );
    }
}
