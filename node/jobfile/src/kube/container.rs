//! One container of a pod.

use starling_api::{JobRequest, PullPolicy, Quantity};

use super::field::Field;
use super::pod::Template;
use super::probes;
use super::volumes::Volumes;
use crate::budget::JOB;

/// Returns a job with the keys of a container.
pub(super) fn container<'a>(
    pod: &Template<'a>,
    container: Field<'a>,
    volumes: &Volumes<'a>,
) -> JobRequest {
    container.take(JOB / 2);
    let mut job = JobRequest::new([""; 0]);
    let image = container.get("image").required().string();
    job.image = Some(image.to_owned());
    job.pull = match container
        .get("imagePullPolicy")
        .one_of(&["Always", "IfNotPresent", "Never"])
    {
        Some("Always") => Some(PullPolicy::Always),
        Some("Never") => Some(PullPolicy::Never),
        Some(_) => Some(PullPolicy::Missing),
        None => is_latest(image).then_some(PullPolicy::Always),
    };
    job.env = pod.variables(container);
    let words = |key| -> Vec<String> {
        let words = container.get(key).texts();
        words
            .iter()
            .map(|word| container.expand(word, &job.env))
            .collect()
    };
    let (command, args) = (words("command"), words("args"));
    (job.entrypoint, job.command) = ((!command.is_empty()).then_some(command), args);
    job.dir = container.get("workingDir").owned();
    if container.get("tty").is_true() {
        job.engine.get_or_insert_default().tty = Some(true);
    }
    if container.get("stdin").is_true() {
        job.engine.get_or_insert_default().stdin_open = Some(true);
    }
    if let Some(runtime) = pod.spec.get("runtimeClassName").text() {
        let class = pod.objects.find("RuntimeClass", "", runtime);
        let handler = class.and_then(|class| class.root.get("handler").text());
        job.engine.get_or_insert_default().runtime = Some(handler.unwrap_or(runtime).to_owned());
    }
    job.host_pid = pod.spec.get("hostPID").is_true().then_some(true);
    if pod.spec.get("hostIPC").is_true() {
        job.engine.get_or_insert_default().ipc = Some("host".to_owned());
    }
    resources(&mut job, pod, container.get("resources"));
    security(
        &mut job,
        container.get("securityContext"),
        pod.spec.get("securityContext"),
    );
    probes::apply(&mut job, container, &pod.ports());
    probes::lifecycle(&mut job, container.get("lifecycle"), &pod.ports());
    super::mounts::add(volumes, pod, &mut job, container);
    crate::options::edit(&mut job, |it| it.placeholders = pod.placeholders.take());
    job
}

/// Whether an image reference means `latest`, which is pulled before each start.
fn is_latest(image: &str) -> bool {
    let name = image.rsplit('/').next().unwrap_or(image);
    !name.contains('@') && name.split_once(':').is_none_or(|(_, tag)| tag == "latest")
}

/// Sets limits and requests. A LimitRange supplies those that the container omits.
fn resources<'a>(job: &mut JobRequest, pod: &Template<'a>, resources: Field<'a>) {
    let (limits, requests) = (resources.get("limits"), resources.get("requests"));
    let ranges = pod
        .objects
        .of("LimitRange")
        .filter(|it| it.namespace == pod.object.namespace);
    for range in ranges.flat_map(|it| it.spec().get("limits").items()) {
        range
            .get("default")
            .entries()
            .for_each(|it| resource(job, it, true));
        // A request defaults to the container's own limit.
        let defaults = range.get("defaultRequest").entries();
        defaults
            .filter(|it| limits.get(it.key).is_empty())
            .for_each(|it| resource(job, it, false));
    }
    limits.entries().for_each(|it| resource(job, it, true));
    requests.entries().for_each(|it| resource(job, it, false));
    let mut warnings = Vec::new();
    crate::reservation::clamp(job, resources.line, &mut warnings);
    for warning in warnings {
        resources.warn(warning.text);
    }
}

fn resource(job: &mut JobRequest, field: Field<'_>, is_limit: bool) {
    let Some(name) = resource_name(field.key) else {
        return;
    };
    let Some(text) = field.text() else { return };
    let amount = Quantity::from(text);
    match (name.as_str(), is_limit) {
        ("memory" | "disk", _) if text.ends_with('m') => {
            let problem = format!("`{text}` means thousandths of a byte; use a size such as 64Mi");
            if is_limit {
                field.refuse(problem)
            } else {
                field.warn(problem)
            }
        }
        ("cpu", false) => job.request.get_or_insert_default().cpu = Some(amount),
        ("memory", false) => job.request.get_or_insert_default().memory = Some(amount),
        _ if text == "0" => {}
        ("cpu", true) => job.cpu = Some(amount),
        ("memory", true) => job.memory = Some(amount),
        ("disk", _) => job.disk = Some(amount),
        _ => drop(job.resources.insert(name, amount)),
    }
}

/// Converts the name of a Kubernetes resource. An extended resource loses its domain: `nvidia.com/gpu` is `gpu`.
pub(super) fn resource_name(name: &str) -> Option<String> {
    Some(match name {
        "cpu" | "memory" => name.to_owned(),
        "ephemeral-storage" => "disk".to_owned(),
        "gpu.intel.com/i915" | "gpu.intel.com/xe" => "gpu".to_owned(),
        _ => {
            let (domain, name) = name.split_once('/')?;
            let is_extended = domain.contains('.') && !domain.ends_with("k8s.io");
            is_extended.then(|| name.to_ascii_lowercase().replace(['.', '_'], "-"))?
        }
    })
}

/// Applies the security contexts of a container and of its pod.
fn security<'a>(job: &mut JobRequest, own: Field<'a>, pod: Field<'a>) {
    let inherited = |key| own.get(key).or(pod.get(key));
    let (user, group) = (
        inherited("runAsUser").number::<u32>(),
        inherited("runAsGroup"),
    );
    job.user = match (user, group.number::<u32>()) {
        (Some(user), Some(group)) => Some(format!("{user}:{group}")),
        (user, None) => user.map(|user| user.to_string()),
        (None, Some(_)) => {
            group.refused("`runAsGroup` without `runAsUser` is not supported; set both")
        }
    };
    let non_root = inherited("runAsNonRoot");
    match user.filter(|_| non_root.is_true()) {
        Some(0) => non_root.refuse("`runAsNonRoot` contradicts `runAsUser: 0`; remove one"),
        None if non_root.is_true() => {
            non_root.warn("`runAsNonRoot` does not check the image's user; set `runAsUser`")
        }
        _ => {}
    }
    job.groups = pod.get("supplementalGroups").texts();
    job.read_only = own.get("readOnlyRootFilesystem").is_true().then_some(true);
    job.privileged = own.get("privileged").is_true().then_some(true);
    job.no_new_privileges =
        (own.get("allowPrivilegeEscalation").boolean() == Some(false)).then_some(true);
    job.cap_add = own.get("capabilities").get("add").texts();
    job.cap_drop = own.get("capabilities").get("drop").texts();
    own.get("procMount").one_of(&["Default"]);
    let mut options = Vec::new();
    for (key, option) in [
        ("seccompProfile", "seccomp"),
        ("appArmorProfile", "apparmor"),
    ] {
        if inherited(key)
            .get("type")
            .one_of(&["RuntimeDefault", "Unconfined"])
            == Some("Unconfined")
        {
            options.push(format!("{option}=unconfined"));
        }
    }
    for key in ["user", "role", "type", "level"] {
        let value = inherited("seLinuxOptions").get(key).text();
        options.extend(value.map(|value| format!("label={key}:{value}")));
    }
    if !options.is_empty() {
        job.engine.get_or_insert_default().security = options;
    }
}
