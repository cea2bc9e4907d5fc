//! A pod, which becomes a task: its first container is the main program, and the others are init steps and sidecars.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use starling_api::{JobRequest, Quantity, StepRequest};
use starling_sorted::SortedSet;
use starling_spec::After;
use starling_spec::options::{ContainerOptions, Placeholder};

use super::container::container;
use super::field::Field;
use super::objects::{Object, Objects, accept_annotations};
use super::scheduling::{constraint, node_terms};
use super::volumes::Volumes;
use crate::budget::{JOB, VALUE, size};
use crate::desired_jobs::{InlineSecret, SecretPlace};

/// Default for `terminationGracePeriodSeconds`.
const DEFAULT_GRACE_PERIOD: u32 = 30;

pub(super) fn seconds(seconds: u32) -> Quantity {
    format!("{seconds}s").into()
}

/// A pod template, and the identity of the job that is made from it.
pub(super) struct Template<'a> {
    pub(super) objects: &'a Objects<'a>,
    pub(super) object: Object<'a>,
    pub(super) metadata: Field<'a>,
    pub(super) spec: Field<'a>,
    /// The job's name.
    pub(super) name: String,
    /// The labels that selectors match.
    pub(super) labels: BTreeMap<String, String>,
    /// Whether the job has one task, so that its name identifies the pod.
    pub(super) is_single: bool,
    /// The index in an indexed Job.
    pub(super) completion_index: Option<u32>,
    /// The variables and files that come from Secrets, in the containers that have been read.
    pub(super) secrets: RefCell<Vec<InlineSecret>>,
    /// Those of the container that is being read.
    pub(super) placeholders: RefCell<SortedSet<Placeholder>>,
    /// A field that asks for the pod's address.
    pub(super) own_address: Cell<Option<Field<'a>>>,
    /// Whether a container has the job's name as `metadata.name`.
    pub(super) shows_name: Cell<bool>,
}

/// A job and its origin.
pub(super) struct Pod<'a> {
    pub(super) template: Template<'a>,
    pub(super) job: JobRequest,
    pub(super) after: Vec<After>,
    /// The volume of each claim, with the name that it had before claims were scoped.
    pub(super) claims: BTreeMap<String, String>,
    /// The Service under which the pod has a name of its own.
    pub(super) subdomain: Option<&'a str>,
    /// The ports to which Services lead.
    pub(super) served_ports: SortedSet<u16>,
    /// The entries of the job's `ports` that are the `port` of a `LoadBalancer`.
    pub(super) balanced_ports: Vec<String>,
}

/// An entry of a container's `ports`.
pub(super) struct ContainerPort<'a> {
    name: &'a str,
    pub(super) number: u16,
}

/// Resolves a port number or name.
pub(super) fn find_port(ports: &[ContainerPort<'_>], text: &str) -> Option<u16> {
    let named = || {
        ports
            .iter()
            .find(|port| port.name == text)
            .map(|port| port.number)
    };
    text.parse().ok().filter(|port| *port > 0).or_else(named)
}

/// Returns the suffix of a port in the job key `ports`.
pub(super) fn protocol(port: Field<'_>) -> &'static str {
    match port.get("protocol").one_of(&["TCP", "UDP"]) {
        Some("UDP") => "/udp",
        _ => "",
    }
}

impl<'a> Template<'a> {
    /// `template` has the pod's `metadata` and `spec`.
    pub(super) fn new(objects: &'a Objects<'a>, object: Object<'a>, template: Field<'a>) -> Self {
        let metadata = template.get("metadata");
        accept_annotations(metadata.get("annotations"));
        let labels = metadata.get("labels").pairs();
        // The job and the index of pods have copies of the labels.
        template
            .take(JOB + 4 * object.project.len() + 2 * size(&labels) + 2 * VALUE * labels.len());
        Self {
            objects,
            object,
            metadata,
            spec: template.get("spec"),
            name: object.name.to_owned(),
            labels,
            is_single: true,
            completion_index: None,
            secrets: RefCell::default(),
            placeholders: RefCell::default(),
            own_address: Cell::default(),
            shows_name: Cell::default(),
        }
    }

    pub(super) fn containers(&self) -> impl Iterator<Item = Field<'a>> + use<'a> {
        let init = self.spec.get("initContainers").items();
        self.spec.get("containers").items().chain(init)
    }

    /// Notes that a variable or file of a container has a secret value.
    pub(super) fn mark_secret(&self, container: Field<'a>, name: &str, place: SecretPlace) {
        container.take(4 * VALUE + name.len());
        self.secrets.borrow_mut().push(InlineSecret {
            name: name.to_owned(),
            step: container.get("name").string().to_owned(),
            place,
        });
    }

    pub(super) fn ports(&self) -> Vec<ContainerPort<'a>> {
        let ports = self.containers().flat_map(|it| it.get("ports").items());
        let port = |port: Field<'a>| {
            let name = port.get("name").string();
            let number = port.get("containerPort").required().number()?;
            Some(ContainerPort { name, number })
        };
        ports.filter_map(port).collect()
    }

    /// Reads the pod. Its count and restart settings depend on the kind of workload.
    pub(super) fn read(self) -> Pod<'a> {
        let (spec, volumes) = (self.spec, Volumes::new(&self));
        let mut containers = spec.get("containers").required().items();
        let main = containers
            .next()
            .map(|main| container(&self, main, &volumes));
        let mut job = main.unwrap_or_else(|| JobRequest::new([""; 0]));
        for secret in self.secrets.borrow_mut().iter_mut() {
            secret.step.clear();
        }
        self.add_init_containers(&mut job, &volumes);
        for other in containers {
            let mut sidecar = self.step(other, &mut job, &volumes);
            sidecar.wait = sidecar.ready.is_some().then_some(false);
            job.sidecars.push(sidecar);
        }
        (job.name, job.project) = (
            Some(self.name.clone()),
            Some(self.object.project.to_owned()),
        );
        if self.object.kind != "Pod" {
            job.labels.extend(
                self.labels
                    .clone()
                    .into_iter()
                    .filter(|it| !ContainerOptions::has_label(&it.0)),
            );
        }
        let grace = spec.get("terminationGracePeriodSeconds").number();
        job.grace = Some(seconds(grace.unwrap_or(DEFAULT_GRACE_PERIOD)));
        job.timeout = spec.get("activeDeadlineSeconds").number().map(seconds);
        spec.get("restartPolicy")
            .one_of(&["Always", "OnFailure", "Never"]);
        spec.get("setHostnameAsFQDN").forbid_true("set `hostname`");
        if spec.get("hostUsers").boolean() == Some(false) {
            spec.get("hostUsers")
                .forbid("configure user namespaces in the container runtime");
        }
        let security = spec.get("securityContext");
        job.fs_group = security.get("fsGroup").number();
        security.get("supplementalGroupsPolicy").one_of(&["Merge"]);
        for sysctl in security.get("sysctls").items() {
            let [name, value] =
                ["name", "value"].map(|key| sysctl.get(key).required().string().to_owned());
            job.sysctls.insert(name, value);
        }
        job.constraints.extend(
            spec.get("nodeName")
                .text()
                .map(|name| format!("name={name}")),
        );
        let selector = spec.get("nodeSelector").pairs();
        job.constraints.extend(
            selector
                .iter()
                .map(|(key, value)| constraint(key, "=", value)),
        );
        let affinity = spec.get("affinity").get("nodeAffinity");
        job.constraints
            .extend(node_terms(affinity.get(super::scheduling::REQUIRED)));
        job.constraints.extend_from_slice(&volumes.constraints);
        self.network(&mut job);
        self.share(&mut job, &volumes);
        Pod {
            served_ports: SortedSet::new(),
            balanced_ports: Vec::new(),
            subdomain: spec.get("subdomain").text(),
            template: self,
            job,
            after: Vec::new(),
            claims: volumes.claims,
        }
    }

    /// Sets the options that concern all containers.
    fn share(&self, job: &mut JobRequest, volumes: &Volumes<'a>) {
        crate::options::lift(job);
        let (spec, has_sidecars) = (self.spec, !job.sidecars.is_empty());
        let lasts = !["Job", "CronJob"].contains(&self.object.kind)
            && spec
                .get("restartPolicy")
                .text()
                .is_none_or(|it| it == "Always");
        let has_name = |labels| {
            ContainerOptions::of(labels)
                .placeholders
                .contains(&Placeholder::PodName)
        };
        if self.shows_name.get()
            && job.host_network.is_none()
            && starling_spec::runtime::is_host(&self.name)
        {
            job.hostname.get_or_insert_with(|| self.name.clone());
        }
        let is_named = job.hostname.is_none()
            && job.host_network.is_none()
            && (has_name(&job.labels) || job.steps().any(|it| has_name(&it.labels)));
        crate::options::edit(job, |options| {
            options.shares_pids = spec.get("shareProcessNamespace").is_true() && has_sidecars;
            options.shares_ipc = has_sidecars && !spec.get("hostIPC").is_true();
            options.keeps_scratch = lasts && volumes.has_scratch();
            if is_named {
                Placeholder::PodName
                    .text()
                    .clone_into(&mut options.hostname);
                options.placeholders.insert(Placeholder::PodName);
            }
        });
    }

    /// Adds init steps. An init container that always restarts is a sidecar, which starts before the next step.
    fn add_init_containers(&self, job: &mut JobRequest, volumes: &Volumes<'a>) {
        for field in self.spec.get("initContainers").items() {
            let mut step = self.step(field, job, volumes);
            if field.get("restartPolicy").one_of(&["Always"]).is_some() {
                // Only a startup probe delays the containers that follow.
                step.wait =
                    (step.ready.is_some() && field.get("startupProbe").is_empty()).then_some(false);
                job.sidecars.push(step);
                continue;
            }
            for key in ["livenessProbe", "readinessProbe", "startupProbe"] {
                field
                    .get(key)
                    .forbid("an init container runs to completion; remove the probe");
            }
            (step.ready, step.health) = (None, None);
            for sidecar in job.sidecars.iter_mut().rev() {
                if sidecar.before.is_some() || !field.take(step.name.len()) {
                    break;
                }
                sidecar.before = Some(step.name.clone());
            }
            job.init_steps.push(step);
        }
    }

    fn step(&self, field: Field<'a>, main: &mut JobRequest, volumes: &Volumes<'a>) -> StepRequest {
        let own = container(self, field, volumes);
        if let Some(name) = own.resources.keys().next() {
            let problem = format!(
                "only the first container can use the resource `{name}`; reorder `containers`"
            );
            field.get("resources").error(problem);
        }
        if let Some(disk) = &own.disk {
            let bytes = main
                .disk
                .iter()
                .chain([disk])
                .map(|size| size.disk("ephemeral-storage"));
            match bytes.collect::<Result<Vec<u64>, _>>() {
                Ok(bytes) => {
                    main.disk = Some(
                        bytes
                            .into_iter()
                            .fold(0, u64::saturating_add)
                            .to_string()
                            .into(),
                    )
                }
                Err(error) => field.get("resources").error(error),
            }
        }
        StepRequest::from_job(field.get("name").required().string(), own)
    }

    fn network(&self, job: &mut JobRequest) {
        let spec = self.spec;
        job.hostname = spec.get("hostname").owned();
        for alias in spec.get("hostAliases").items() {
            let address = alias.get("ip").required().string();
            let names = alias.get("hostnames").texts();
            if !alias.budget().take_each(names.len(), address.len()) {
                break;
            }
            job.extra_hosts
                .extend(names.iter().map(|name| format!("{name}:{address}")));
        }
        job.host_network = spec.get("hostNetwork").is_true().then_some(true);
        for port in self.containers().flat_map(|it| it.get("ports").items()) {
            let (inside, protocol) = (port.get("containerPort").string(), protocol(port));
            let address = port
                .get("hostIP")
                .text()
                .map(|ip| format!("{ip}:"))
                .unwrap_or_default();
            let outside = port
                .get("hostPort")
                .number::<u16>()
                .filter(|port| *port > 0);
            // In the host's network, the container listens directly on the node.
            if let (Some(outside), None) = (outside, job.host_network) {
                job.ports
                    .push(format!("{address}{outside}:{inside}{protocol}"));
            }
        }
        super::services::join_network(self, job);
    }
}
