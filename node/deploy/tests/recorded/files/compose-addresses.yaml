services:
  dns:
    image: dns:1
    restart: always
    ports: ["53:53"]
    x-address: [192.168.1.53, 192.168.1.54]
    platform: linux/arm64
    x-update: {canary: 1, promote: 10m, pull: "0 4 * * *"}
    deploy:
      replicas: 2
      placement: {constraints: [node.labels.rack == a]}
      update_config: {parallelism: 2}
  agent:
    image: agent:1
    restart: always
    deploy: {mode: global, update_config: {order: stop-first}}
    x-update: {waves: [ring=early]}
