x-image: &image {image: IMAGE}
x-probe: &probe {image: IMAGE, entrypoint: [sh, -c, 'exec 2>&1; eval "$$0"; echo done']}
x-server: &server {image: IMAGE, stop_grace_period: 0s, command: [nc, -ll, -p, "80", -e, echo, server]}
x-tools: &tools {ASK: 'until nc $$name 80 </dev/null 2>/dev/null | grep .; do sleep 0.1; done'}
#### interpolation
services:
  probe:
    <<: *probe
    command: ['env | grep ^V_ | sort']
    environment: {V_A: "${FROM_FILE}", V_B: "${EMPTY:-default}", V_C: "${EMPTY-default}", V_D: "$$A", V_E: "${NESTED}", V_F: "${FROM_FILE:+set}", V_G: "${NONE:-${FROM_FILE}}"}
#### values
services:
  probe:
    <<: *probe
    command: ['env | grep ^V_ | sort']
    environment: {V_A: 1, V_B: true, V_C: "", V_D: null, V_E: "a=b c", V_F: "ü", V_G: "0.10"}
#### envfile
services:
  probe:
    <<: *probe
    command: ['echo "$$A|$$B|$$C|$$D|$$FROM_FILE|$$EMPTY"']
    env_file: [app.env, {path: missing.env, required: false}]
    environment: [D=own, FROM_FILE]
#### words
services:
  probe:
    <<: *image
    entrypoint: sh -c 'printf "[%s]\n" "$$@"; echo done' zero
    command: one "two words" 'three $$x' four\ five ""
#### user
services:
  probe: {<<: *probe, command: ['id; pwd; umask; echo $$HOME'], user: "1000:2000", group_add: ["3000"], working_dir: /new/place}
#### capabilities
services:
  probe: {<<: *probe, command: ['grep -E "^(Cap|NoNew|Seccomp:)" /proc/self/status'], cap_drop: [ALL], cap_add: [CHOWN], security_opt: ["no-new-privileges:true"]}
#### limits
services:
  probe:
    <<: *probe
    command: ['ulimit -n; ulimit -Hn; cat /proc/sys/net/core/somaxconn; df -k /dev/shm | tail -1']
    ulimits: {nofile: {soft: 100, hard: 200}}
    sysctls: {net.core.somaxconn: 77}
    shm_size: 10m
#### readonly
services:
  probe:
    <<: *probe
    command: ['touch /a; stat -c %a /run /small; grep -E " /(run|small) " /proc/mounts | sort']
    read_only: true
    tmpfs: [/run]
    volumes: [{type: tmpfs, target: /small, tmpfs: {size: 4096}}]
#### binds
services:
  probe: {<<: *probe, command: ['cat /site/* /one; touch /site/a; stat -c "%a %u" /site /one /new'], volumes: ["./site:/site:ro", "./site/index.html:/one", "./new:/new"]}
#### volumes
services:
  probe: {<<: *probe, command: ['ls /bin/sh /anonymous /shared; stat -c "%a %u %g" /shared /anonymous; touch /shared/a'], volumes: ["all:/bin", "data:/shared:ro", /anonymous]}
volumes: {all: {}, data: {}}
#### nocopy
services:
  fill: {<<: *image, command: [sh, -c, "mkdir -p /data/part; echo text >/data/part/file"], volumes: ["data:/data"]}
  probe:
    <<: *probe
    command: ['cat /data/part/file; ls /etc']
    depends_on: {fill: {condition: service_completed_successfully}}
    volumes: [{type: volume, source: data, target: /data}, "other:/etc:nocopy"]
volumes: {data: {}, other: {}}
#### secrets
services:
  probe:
    <<: *probe
    command: ['cat /run/secrets/key /etc/key /inline; stat -c %a /inline']
    secrets: [key, {source: key, target: /etc/key}]
    configs: [inline]
secrets: {key: {file: secret.txt}}
configs: {inline: {content: "value ${FROM_FILE}\n"}}
#### hostname
services:
  probe: {<<: *probe, command: ['hostname; hostname -f; grep nas /etc/hosts'], hostname: box, domainname: home.test, extra_hosts: ["nas=192.0.2.9"]}
#### names
services:
  srv: {<<: *server, hostname: machine, networks: {default: {aliases: [other]}}}
  probe: {<<: *probe, environment: *tools, links: ["srv:linked"], command: ['for name in srv other machine linked PROJECT-srv-1 srv.PROJECT_default; do eval "$$ASK"; done']}
#### containername
services:
  srv: {<<: *server, container_name: PROJECT-own}
  probe: {<<: *probe, environment: *tools, command: ['name=PROJECT-own; eval "$$ASK"']}
#### networks
services:
  near: {<<: *server, networks: [front]}
  far: {<<: *server, networks: [rear]}
  both: {<<: *server, networks: [front, rear]}
  probe: {<<: *probe, environment: *tools, networks: [front], depends_on: [far], command: ['for name in near both; do eval "$$ASK"; done; nslookup -type=a -timeout=1 far. | grep -c ^Name']}
networks: {front: {}, rear: {}}
#### nonetwork
services:
  probe: {<<: *probe, command: ['ip -o addr | cut -d " " -f 2 | sort -u'], network_mode: none}
#### udp
services:
  srv:
    <<: *server
    # Busybox has no UDP server.
    volumes: ["/usr:/usr:ro"]
    command: [sh, -c, "cd /usr/lib/$$(uname -m)-linux-gnu && exec ./ld-linux*.so.? --library-path . /usr/sbin/dnsmasq -dRh --user= --group= -p 51820 -A /a.test/192.0.2.1"]
  probe: {<<: *probe, command: ['until nslookup -type=a -timeout=1 a.test srv:51820 2>/dev/null | grep 192.0.2.1; do sleep 0.1; done']}
#### init
services:
  probe: {<<: *probe, command: ['cat /proc/1/comm; test -t 0; echo $$?'], init: true}
#### signal
services:
  probe: {<<: *image, stop_signal: SIGUSR1, command: [sh, -c, 'trap "echo term" TERM; trap "echo usr1; exit" USR1; echo done; while :; do sleep 0.1; done']}
#### grace
services:
  probe: {<<: *image, stop_grace_period: 3s, command: [sh, -c, 'trap "echo term; sleep 1; echo early; sleep 8; echo late" TERM; echo done; while :; do sleep 0.1; done']}
#### hooks
services:
  probe:
    <<: *image
    stop_grace_period: 20s
    command: [sh, -c, 'trap "echo term; exit" TERM; while :; do sleep 0.1; done']
    post_start: [{command: [sh, -c, 'echo $$WORD $$PWD done >/proc/1/fd/1'], environment: {WORD: started}, working_dir: /tmp}]
    pre_stop: [{command: [sh, -c, "echo stopping >/proc/1/fd/1"]}]
#### order
services:
  first: {<<: *image, command: [sh, -c, "sleep 1; echo first >>/log/order"], volumes: ["log:/log"]}
  second:
    <<: *server
    command: [sh, -c, "sleep 1; echo second >>/log/order; sleep 999"]
    volumes: ["log:/log"]
    healthcheck: {test: [CMD, grep, second, /log/order], interval: 300ms, retries: 100}
    depends_on: {first: {condition: service_completed_successfully}}
  probe: {<<: *probe, command: [cat /log/order], volumes: ["log:/log"], depends_on: {second: {condition: service_healthy}}}
volumes: {log: {}}
#### labels
services:
  probe:
    <<: *probe
    expose: [80, 53/udp]
    ports: ["${EMPTY}::81"]
    labels: [own=1]
    command: ["echo done; sleep 999"]
    stop_grace_period: 0s
#### unhealthy
#! `healthcheck`
services:
  probe: {<<: *image, healthcheck: {test: [CMD, "false"], interval: 200ms, retries: 1}, command: [sh, -c, 'trap "echo stopped done; exit" TERM; sleep 5 & wait; echo done']}
#### source
#! identifies peers by address
services:
  srv: {<<: *server, command: [sh, -c, "exec nc -ll -p 80 -e sh -c 'netstat -tn | grep :80' redis-sentinel"]}
  probe: {<<: *probe, environment: *tools, command: ['name=srv; eval "$$ASK" | grep -c "$$(hostname -i):"']}
