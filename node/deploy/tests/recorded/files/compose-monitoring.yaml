# Exporters, a metrics database, dashboards and alerting.
version: "3.8"

services:
  prometheus:
    image: prom/prometheus:v3.0.1
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.time=30d
      - --web.enable-lifecycle
    user: "65534:65534"
    volumes:
      - /srv/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - prometheus-data:/prometheus
    extra_hosts: ["host.docker.internal:host-gateway"]
    expose: ["9090"]
    depends_on: [node-exporter, cadvisor]
    healthcheck:
      test: wget -q -O /dev/null http://localhost:9090/-/healthy
      interval: 1s
    deploy: &restart
      restart_policy: {condition: any, delay: 5s}

  node-exporter:
    image: quay.io/prometheus/node-exporter:v1.8.2
    command:
      - --path.rootfs=/host
      - --web.listen-address=:${NODE_PORT:-9100}
    network_mode: host
    pid: host
    volumes:
      - /:/host:ro,rslave
    deploy: *restart

  cadvisor:
    image: gcr.io/cadvisor/cadvisor:v0.49.1
    devices: [/dev/kmsg]
    volumes:
      - /sys:/sys:ro
      - /var/run:/var/run:ro
    read_only: true
    tmpfs: [/tmp]
    deploy: *restart

  alertmanager:
    image: prom/alertmanager:v0.27.0
    environment:
      SMTP_SERVER: mail.example.org:587
    deploy: *restart

  grafana:
    image: grafana/grafana:11.4.0
    user: "472"
    environment:
      GF_SECURITY_ADMIN_PASSWORD__FILE: /run/secrets/grafana-password
      GF_SERVER_ROOT_URL: http://grafana.lan/
      PROMETHEUS_URL: http://prometheus:9090
    secrets: [grafana-password]
    ports: ["${GRAFANA_PORT:-3000}:3000"]
    volumes:
      - grafana-data:/var/lib/grafana
    depends_on:
      prometheus: {condition: service_healthy}
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://localhost:3000/"]
      interval: 1s
    deploy: *restart

secrets:
  grafana-password:
    content: example

volumes:
  prometheus-data:
  grafana-data:
