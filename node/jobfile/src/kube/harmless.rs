//! The kinds, keys and annotations that may be ignored. A test compares these lists with `docs/reference/kubernetes.md`.

const NO_API: &str = "Starling has no Kubernetes API";
/// Marks an entry that is ignored without a warning.
const SILENT: &str = "";

/// Kinds that run nothing and restrict no access, with the reason for the warning.
pub(super) const KINDS: [(&str, &str); 6] = [
    (
        "Namespace IngressClass StorageClass GatewayClass ReferenceGrant ServiceAccount",
        SILENT,
    ),
    (
        "Role RoleBinding ClusterRole ClusterRoleBinding PodSecurityPolicy CustomResourceDefinition \
         APIService MutatingWebhookConfiguration ValidatingWebhookConfiguration",
        NO_API,
    ),
    (
        "ServiceMonitor PodMonitor PrometheusRule Probe",
        "there is no Prometheus operator",
    ),
    (
        "Certificate Issuer ClusterIssuer",
        "the ingress obtains certificates itself; see `starling docs services/certificates`",
    ),
    (
        "SealedSecret ExternalSecret SecretStore ClusterSecretStore",
        "no controller creates the Secret; add it to the files if a pod uses it",
    ),
    (
        "VerticalPodAutoscaler",
        "the requests and limits stay as written",
    ),
];

/// The ends of key paths, with the reason for the warning. A path starts with the kind and omits list indexes.
pub(super) const KEYS: [(&str, &str); 15] = [
    (
        "apiVersion status metadata.creationTimestamp metadata.uid metadata.resourceVersion metadata.generation \
         metadata.selfLink metadata.managedFields metadata.ownerReferences metadata.finalizers metadata.labels \
         template.metadata.name template.metadata.namespace jobTemplate.metadata List.metadata \
         volumeClaimTemplates.kind volumeClaimTemplates.metadata.namespace",
        SILENT,
    ),
    (
        "Deployment.spec.selector ReplicaSet.spec.selector ReplicationController.spec.selector \
         StatefulSet.spec.selector DaemonSet.spec.selector Job.spec.selector jobTemplate.spec.selector \
         spec.manualSelector spec.revisionHistoryLimit spec.successfulJobsHistoryLimit spec.failedJobsHistoryLimit \
         spec.ttlSecondsAfterFinished spec.podReplacementPolicy PriorityClass.description",
        SILENT,
    ),
    (
        "spec.automountServiceAccountToken spec.enableServiceLinks spec.schedulerName spec.priority spec.os \
         terminationMessagePath terminationMessagePolicy resizePolicy stdinOnce fsGroupChangePolicy \
         topologySpreadConstraints.maxSkew topologySpreadConstraints.matchLabelKeys emptyDir.sizeLimit \
         ConfigMap.immutable Secret.immutable Secret.type spec.tolerations spec.serviceAccountName spec.serviceAccount \
         spec.unhealthyPodEvictionPolicy",
        SILENT,
    ),
    (
        "Service.spec.clusterIPs Service.spec.ipFamilies Service.spec.ipFamilyPolicy \
         Service.spec.externalTrafficPolicy Service.spec.trafficDistribution Service.spec.healthCheckNodePort \
         Service.spec.allocateLoadBalancerNodePorts scaleTargetRef.apiVersion",
        SILENT,
    ),
    (
        "spec.accessModes PersistentVolumeClaim.spec.resources volumeClaimTemplates.spec.resources \
         PersistentVolume.spec.capacity spec.persistentVolumeReclaimPolicy claimRef.kind claimRef.uid \
         claimRef.resourceVersion limits.min limits.max limits.maxLimitRequestRatio",
        SILENT,
    ),
    (
        "containers.name ports.name Ingress.metadata.name IngressRoute.metadata.name HorizontalPodAutoscaler.metadata.name \
         HTTPRoute.metadata.name limits.type grpc.service services.weight rules.name",
        SILENT,
    ),
    (
        "tls.certResolver tls.domains tls.store",
        "ingress nodes use their own certificates, from ACME or their certificate directory; see `starling docs services/certificates`",
    ),
    (
        "spec.imagePullSecrets",
        "images are pulled with the credentials of the node's container runtime",
    ),
    (
        "preferredDuringSchedulingIgnoredDuringExecution",
        "only required rules apply; replicas are spread by default",
    ),
    (
        "topologySpreadConstraints.minDomains topologySpreadConstraints.nodeAffinityPolicy \
         topologySpreadConstraints.nodeTaintsPolicy",
        "tasks are spread over all eligible nodes",
    ),
    (
        "livenessProbe.terminationGracePeriodSeconds startupProbe.terminationGracePeriodSeconds",
        "the pod's grace period applies",
    ),
    (
        "DaemonSet.spec.updateStrategy.rollingUpdate StatefulSet.spec.updateStrategy.rollingUpdate.maxUnavailable",
        "an update replaces one replica at a time",
    ),
    (
        "spec.persistentVolumeClaimRetentionPolicy",
        "volumes are retained until `starling volume rm`",
    ),
    (
        "rules.timeouts rules.retry",
        "the ingress has its own timeouts and retries",
    ),
    (
        "HorizontalPodAutoscaler.spec.behavior",
        "the cluster chooses when to add and remove tasks",
    ),
];

/// Prefixes of the annotations that an Ingress or IngressRoute may have. Any other could control access.
pub(super) const ROUTE_ANNOTATIONS: &str = "cert-manager.io/ acme.cert-manager.io/ kubernetes.io/tls-acme \
    external-dns.alpha.kubernetes.io/ kubectl.kubernetes.io/ meta.helm.sh/ helm.sh/ argocd.argoproj.io/ \
    kustomize.toolkit.fluxcd.io/ gethomepage.dev/ hajimari.io/ forecastle.stakater.com/ gatus.home-operations.com/ \
    prometheus.io/ description";

/// Prefixes of the annotations that no other object may have, because a controller would change the object's behaviour.
pub(super) const ACTIVE_ANNOTATIONS: &str = "vault.hashicorp.com/ k8s.v1.cni.cncf.io/ sidecar.istio.io/inject linkerd.io/inject \
    container.apparmor.security.beta.kubernetes.io/ seccomp.security.alpha.kubernetes.io/ kubernetes.io/ingress-bandwidth \
    kubernetes.io/egress-bandwidth service.beta.kubernetes.io/ networking.gke.io/ tailscale.com/ haproxy.org/ konghq.com/ \
    traefik.ingress.kubernetes.io/ starling/";

/// Annotations of ingress-nginx that tune limits which Starling's ingress does not have.
pub(super) const NGINX_TUNING: &str = "proxy-body-size proxy-connect-timeout proxy-read-timeout proxy-send-timeout \
    proxy-buffering proxy-request-buffering proxy-buffer-size proxy-buffers-number proxy-http-version \
    proxy-max-temp-file-size client-body-buffer-size enable-access-log service-upstream";

/// Returns the reason why a kind is skipped, which is empty if it needs no warning.
pub(super) fn kind(kind: &str) -> Option<&'static str> {
    find(&KINDS, |entry| entry == kind)
}

/// Returns the reason why a key is ignored, which is empty if it needs no warning.
pub(super) fn key(path: &str) -> Option<&'static str> {
    find(&KEYS, |entry| ends_with(path, entry))
}

/// Whether the last keys of `path` are `end`.
pub(super) fn ends_with(path: &str, end: &str) -> bool {
    let rest = path.strip_suffix(end);
    rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

pub(super) fn has_prefix(prefixes: &str, key: &str) -> bool {
    prefixes.split(' ').any(|prefix| key.starts_with(prefix))
}

fn find(table: &[(&str, &'static str)], matches: impl Fn(&str) -> bool) -> Option<&'static str> {
    let row = table
        .iter()
        .find(|(entries, _)| entries.split(' ').any(&matches));
    row.map(|(_, reason)| *reason)
}
