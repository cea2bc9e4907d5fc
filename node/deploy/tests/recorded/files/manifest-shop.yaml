apiVersion: v1
kind: Secret
metadata: {name: db, namespace: shop}
type: Opaque
data: {password: c2VzYW1l}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: web, namespace: shop}
data:
  nginx.conf: |
    daemon off;
    pid /tmp/nginx.pid;
    events {}
    http {
      access_log off;
      client_body_temp_path /tmp/body;
      proxy_temp_path /tmp/proxy;
      fastcgi_temp_path /tmp/fastcgi;
      uwsgi_temp_path /tmp/uwsgi;
      scgi_temp_path /tmp/scgi;
      server {
        listen 8080;
        root /www;
        location = /version { return 200 "first $http_x_forwarded_proto"; }
      }
    }
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: shop}
spec:
  clusterIP: None
  selector: {app: db}
  ports: [{name: sql, port: 5432}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: shop}
spec:
  serviceName: db
  replicas: 2
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      nodeSelector: {kubernetes.io/hostname: node-0}
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      containers:
        - name: postgres
          image: servers:1
          command: [sh, -ec]
          args:
            - |
              if [ ! -e $PGDATA/PG_VERSION ]; then
                initdb --no-sync --no-locale --auth=scram-sha-256 --pwfile=/secret/password
                echo 'host all all all scram-sha-256' >>$PGDATA/pg_hba.conf
              fi
              exec postgres -h '*' -k /tmp
          env: [{name: PGDATA, value: /data/cluster}]
          ports: [{name: sql, containerPort: 5432}]
          readinessProbe: {tcpSocket: {port: sql}, periodSeconds: 1}
          volumeMounts:
            - {name: data, mountPath: /data, subPath: postgres}
            - {name: secret, mountPath: /secret, readOnly: true}
      volumes: [{name: secret, secret: {secretName: db}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999}
      terminationGracePeriodSeconds: 2
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions: [{key: kubernetes.io/hostname, operator: NotIn, values: [node-0]}]
      initContainers:
        - name: migrate
          image: servers:1
          command: [sh, -c]
          args: ["until psql -c 'create table if not exists stock as select 42 as amount'; do sleep 0.5; done"]
          env: &database
            - {name: PGHOST, value: db-0.db.shop.svc.cluster.local}
            - {name: PGDATABASE, value: postgres}
            - {name: PGCONNECT_TIMEOUT, value: "2"}
            - name: PGPASSWORD
              valueFrom: {secretKeyRef: {name: db, key: password}}
      containers:
        - name: nginx
          image: servers:1
          command: [nginx, -e, stderr, -c, /config/nginx.conf]
          ports: [{name: http, containerPort: 8080}]
          readinessProbe: {httpGet: {path: /, port: http}, periodSeconds: 1}
          volumeMounts:
            - {name: config, mountPath: /config}
            - {name: www, mountPath: /www, readOnly: true}
        - name: render
          image: servers:1
          command: [sh, -c]
          args: ["while sleep 0.5; do psql -Atc 'select amount from stock' >/www/new && mv /www/new /www/index.html; done"]
          env: *database
          volumeMounts: [{name: www, mountPath: /www}]
      volumes:
        - {name: config, configMap: {name: web}}
        - {name: www, emptyDir: {}}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec:
  selector: {app: web}
  ports: [{name: web, port: 80, targetPort: http}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop, namespace: shop}
spec:
  tls: [{hosts: [shop.example.com]}]
  rules:
    - host: shop.example.com
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: {service: {name: web, port: {name: web}}}
