//! The part of a request that is for virtual machines only.

use starling_api::{ApiError, JobRequest, Quantity, VmRequest};
use starling_spec::Vm;
use starling_spec::vm::DEFAULT_VM_MEMORY;

use crate::parse;

/// Converts the `vm` table of a request, if there is one. `memory` is the guest memory in bytes.
pub(crate) fn from_request(
    vm: Option<VmRequest>,
    ports: &[String],
    memory: Option<u64>,
) -> Result<Option<Box<Vm>>, ApiError> {
    let Some(vm) = vm else {
        return Ok(None);
    };
    let VmRequest {
        disk,
        kernel,
        initrd,
        append,
        user_data,
        vcpus,
    } = vm;
    let vm = Vm {
        disk,
        kernel,
        initrd,
        append,
        user_data,
        vcpus,
        memory: memory.unwrap_or(DEFAULT_VM_MEMORY),
        ports: parse::ports(ports)?,
    };
    Ok(Some(Box::new(vm)))
}

/// Sets the `vm` table, the memory and the ports.
pub(crate) fn put_vm(vm: &Vm, job: &mut JobRequest) {
    let Vm {
        disk,
        kernel,
        initrd,
        append,
        user_data,
        vcpus,
        memory,
        ports,
    } = vm.clone();
    job.memory = (memory != DEFAULT_VM_MEMORY).then(|| Quantity::Text(memory.to_string()));
    job.ports = ports.iter().map(ToString::to_string).collect();
    job.vm = Some(VmRequest {
        disk,
        kernel,
        initrd,
        append,
        user_data,
        vcpus,
    });
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_spec::vm::{DEFAULT_VM_GRACE_MS, VM_OVERHEAD};

    use super::super::{request_from_spec, spec_from_request};
    use super::*;

    fn whole() -> JobRequest {
        JobRequest {
            vm: Some(VmRequest {
                disk: Some("/srv/images/debian.qcow2".into()),
                kernel: Some("/boot/vmlinuz".into()),
                initrd: Some("/boot/initrd.img".into()),
                append: Some("root=/dev/vda1 console=ttyS0".into()),
                user_data: Some("#cloud-config\n".into()),
                vcpus: Some(4),
            }),
            ports: vec!["2222:22".into(), "127.0.0.1:53:53/udp".into()],
            memory: Some((512 << 20).to_string().as_str().into()),
            user: Some("nobody".into()),
            grace: Some("2000ms".into()),
            ..JobRequest::new([""; 0])
        }
    }

    #[test]
    fn a_virtual_machine_round_trips() {
        let mut spec = spec_from_request(whole()).unwrap();
        assert_eq!(request_from_spec(&spec), whole());
        let all = (512 << 20) + VM_OVERHEAD;
        assert_eq!((spec.need.memory, spec.memory_limit), (all, Some(all)));
        // Implied constraints are not part of the request.
        spec.imply_constraints();
        assert_eq!(request_from_spec(&spec), whole());
        let bare = JobRequest {
            vm: Some(VmRequest {
                disk: Some("/a.img".into()),
                ..VmRequest::default()
            }),
            ..JobRequest::new([""; 0])
        };
        let spec = spec_from_request(bare.clone()).unwrap();
        assert_eq!(spec.grace_ms, DEFAULT_VM_GRACE_MS);
        assert_eq!(spec.need.memory, DEFAULT_VM_MEMORY + VM_OVERHEAD);
        assert_eq!(request_from_spec(&spec), bare);
    }

    #[test]
    fn each_bad_field_is_named() {
        type Spoil = fn(&mut JobRequest);
        let cases: [(&str, Spoil); 9] = [
            ("vm.disk", |r| r.vm = Some(VmRequest::default())),
            ("vm.vcpus", |r| r.vm.as_mut().unwrap().vcpus = Some(0)),
            ("vm.kernel", |r| {
                r.vm.as_mut().unwrap().kernel = Some("k".into())
            }),
            ("memory", |r| r.memory = Some("1MiB".into())),
            ("ports", |r| r.ports = vec!["22".into()]),
            ("image", |r| r.image = Some("app".into())),
            ("command", |r| r.command = vec!["true".into()]),
            ("pids", |r| r.pids = Some(5)),
            ("volumes", |r| r.volumes = vec!["/a:/b".into()]),
        ];
        for (field, spoil) in cases {
            let mut request = whole();
            spoil(&mut request);
            let error = spec_from_request(request).unwrap_err();
            assert_eq!(error.field.as_deref(), Some(field), "{error}");
            assert!(error.remedy.is_some_and(|remedy| !remedy.is_empty()));
        }
    }
}
