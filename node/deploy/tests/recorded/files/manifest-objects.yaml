# Every key here must change the result, or be listed as harmless in docs/reference/kubernetes.md.
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: web, namespace: shop, labels: {app: web}}
data: {MODE: fast, site.conf: listen 8080}
---
apiVersion: v1
kind: Secret
metadata: {name: db, namespace: shop}
type: Opaque
data: {password: c2VzYW1l, key.der: /wA=}
---
kind: Secret
metadata: {name: users, namespace: shop}
stringData: {auth: "me:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="}
---
kind: PersistentVolume
metadata: {name: media}
spec:
  capacity: {storage: 1Ti}
  accessModes: [ReadWriteOnce]
  local: {path: /srv/media}
  nodeAffinity:
    required:
      nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [nas]}]}]
---
kind: PersistentVolumeClaim
metadata: {name: media, namespace: shop}
spec: {volumeName: media, volumeMode: Filesystem, resources: {requests: {storage: 1Ti}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: shop}
spec:
  serviceName: db
  replicas: 2
  podManagementPolicy: OrderedReady
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999, fsGroupChangePolicy: Always, runAsNonRoot: true}
      tolerations: [{operator: Exists}]
      containers:
        - name: postgres
          image: postgres:17
          env:
            - {name: POD, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.name}}}
            - {name: MB, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: 1Mi}}}
          resources: {limits: {memory: 1Gi}, requests: {cpu: 250m}}
          ports: [{name: sql, containerPort: 5432}]
          readinessProbe: {tcpSocket: {port: sql}, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 6}
          livenessProbe: {exec: {command: [pg_isready]}, periodSeconds: 5, timeoutSeconds: 2, failureThreshold: 2}
          startupProbe: {tcpSocket: {port: sql}, periodSeconds: 5, failureThreshold: 30, initialDelaySeconds: 10}
          volumeMounts: [{name: data, mountPath: /data/, subPathExpr: $(POD)/}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
kind: Service
metadata: {name: db, namespace: shop}
spec: {clusterIP: None, selector: {app: db}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  revisionHistoryLimit: 2
  minReadySeconds: 3
  strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 0, maxUnavailable: 2}}
  template:
    metadata: {labels: {app: web}}
    spec:
      serviceAccountName: web
      dnsConfig: {searches: [lan], options: [{name: ndots, value: "2"}]}
      hostAliases: [{ip: 10.0.0.9, hostnames: [nas]}]
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - {key: kubernetes.io/arch, operator: In, values: [amd64, arm64]}
                  - {key: disk, operator: NotIn, values: [slow]}
      initContainers:
        - {name: tunnel, image: "tunnel:1", restartPolicy: Always}
        - name: migrate
          image: app:1
          args: [--password, $(PASSWORD)]
          env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: db, key: password}}}]
      containers:
        - name: nginx
          image: nginx:1
          imagePullPolicy: Always
          workingDir: /www
          envFrom: [{prefix: WEB_, configMapRef: {name: web}}]
          ports: [{name: http, containerPort: 8080, protocol: TCP}]
          securityContext: {capabilities: {drop: [ALL]}, seccompProfile: {type: Unconfined}}
          volumeMounts:
            - {name: config, mountPath: /etc/site.conf, subPath: site.conf}
            - {name: all, mountPath: /all}
            - {name: www, mountPath: /www, readOnly: true}
            - {name: media, mountPath: /media}
        - name: render
          image: app:1
          readinessProbe: {httpGet: {path: ready, port: 81}}
          volumeMounts: [{name: www, mountPath: /out}]
      volumes:
        - {name: config, configMap: {name: web, defaultMode: 0755}}
        - {name: www, emptyDir: {sizeLimit: 1Gi}}
        - {name: media, persistentVolumeClaim: {claimName: media, readOnly: true}}
        - name: all
          projected:
            sources:
              - secret: {name: db, items: [{key: key.der, path: tls/key, mode: 256}]}
              - downwardAPI: {items: [{path: labels, fieldRef: {fieldPath: metadata.labels}}]}
---
kind: Service
metadata: {name: web, namespace: shop}
spec:
  type: NodePort
  selector: {app: web}
  ports: [{name: web, port: 80, targetPort: http, nodePort: 30080}]
---
kind: Ingress
metadata:
  name: shop
  namespace: shop
  annotations:
    cert-manager.io/cluster-issuer: acme
    nginx.ingress.kubernetes.io/proxy-body-size: 1g
    nginx.ingress.kubernetes.io/auth-type: basic
    nginx.ingress.kubernetes.io/auth-secret: users
    nginx.ingress.kubernetes.io/whitelist-source-range: 10.0.0.0/8, ::1
spec:
  ingressClassName: nginx
  tls: [{hosts: [admin.example.com], secretName: admin-tls}]
  rules:
    - host: admin.example.com
      http: {paths: [{path: /login, pathType: Exact, backend: {service: {name: web, port: {name: web}}}}]}
---
kind: Middleware
metadata: {name: guard, namespace: shop}
spec: {chain: {middlewares: [{name: password}, {name: strip}]}}
---
kind: Middleware
metadata: {name: password, namespace: shop}
spec: {basicAuth: {secret: users, removeHeader: true}}
---
kind: Middleware
metadata: {name: strip, namespace: shop}
spec: {stripPrefix: {prefixes: [/api]}}
---
kind: IngressRoute
metadata: {name: shop, namespace: shop}
spec:
  entryPoints: [web, websecure]
  routes:
    - {kind: Rule, match: "Host(`shop.example.com`)", services: [{name: web, port: 80}]}
    - match: Host(`shop.example.com`) && PathPrefix(`/api`)
      middlewares: [{name: guard}]
      services: [{name: web, port: web, scheme: h2c}]
---
kind: HorizontalPodAutoscaler
metadata: {name: web, namespace: shop, annotations: {starling/target: p95=200ms}}
spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}, minReplicas: 2, maxReplicas: 8}
---
kind: CronJob
metadata: {name: backup, namespace: shop}
spec:
  schedule: 30 3 * * *
  timeZone: Europe/Berlin
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 60
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      backoffLimit: 1
      template:
        spec:
          restartPolicy: Never
          activeDeadlineSeconds: 3
          containers: [{image: "restic:1", command: [backup], volumeMounts: [{name: out, mountPath: /out}]}]
          volumes: [{name: out, hostPath: {path: /srv/backup, type: DirectoryOrCreate}}]
---
kind: Secret
metadata: {name: admin-tls, namespace: shop}
stringData: {tls.key: KEY, tls.crt: CHAIN}
