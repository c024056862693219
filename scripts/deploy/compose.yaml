# Three servers on one machine, for development. Their HTTP APIs are on the host's loopback, at the
# ports 20280 to 20282, and the dashboard is at http://127.0.0.1:2379/dashboard/. TiKV clients must
# run in a container on the same network, because they connect to the names that the servers
# advertise. Without TLS, every container on that network can read and change all data.
#
# After the first `up --detach`, found the cluster with `exec kv-0 tikv-ctl init`.

name: tikv

x-server: &server
  image: tikv-server:0.2.0
  # No registry has this image: build it with `cargo xtask image`.
  pull_policy: never
  restart: unless-stopped
  read_only: true
  # For CPU and heap profiles.
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # Each server sizes its caches by this limit. Without it, each would plan for the whole machine.
  mem_limit: 2g
  stop_grace_period: 30s
  healthcheck:
    test: [CMD, curl, --fail, --silent, "http://127.0.0.1:20180/ready"]
    interval: 5s
    timeout: 4s
    # New servers are not ready until `init` has founded their cluster.
    start_period: 1h

services:
  kv-0:
    <<: *server
    command:
      - --data-dir=/var/lib/tikv/data
      - --insecure
      - --initial-cluster=kv-0:2379,kv-1:2379,kv-2:2379
      - --addr=0.0.0.0:20160
      - --status-addr=0.0.0.0:20180
      - --pd-addr=0.0.0.0:2379
      - --pd-peer-addr=0.0.0.0:2380
      - --api-addr=0.0.0.0:20280
      - --advertise-addr=kv-0:20160
      - --advertise-status-addr=kv-0:20180
      - --advertise-pd-addr=kv-0:2379
      - --advertise-pd-peer-addr=kv-0:2380
    ports: ["127.0.0.1:20280:20280", "127.0.0.1:2379:2379"]
    volumes: ["kv-0:/var/lib/tikv"]

  kv-1:
    <<: *server
    command:
      - --data-dir=/var/lib/tikv/data
      - --insecure
      - --initial-cluster=kv-0:2379,kv-1:2379,kv-2:2379
      - --addr=0.0.0.0:20160
      - --status-addr=0.0.0.0:20180
      - --pd-addr=0.0.0.0:2379
      - --pd-peer-addr=0.0.0.0:2380
      - --api-addr=0.0.0.0:20280
      - --advertise-addr=kv-1:20160
      - --advertise-status-addr=kv-1:20180
      - --advertise-pd-addr=kv-1:2379
      - --advertise-pd-peer-addr=kv-1:2380
    ports: ["127.0.0.1:20281:20280"]
    volumes: ["kv-1:/var/lib/tikv"]

  kv-2:
    <<: *server
    command:
      - --data-dir=/var/lib/tikv/data
      - --insecure
      - --initial-cluster=kv-0:2379,kv-1:2379,kv-2:2379
      - --addr=0.0.0.0:20160
      - --status-addr=0.0.0.0:20180
      - --pd-addr=0.0.0.0:2379
      - --pd-peer-addr=0.0.0.0:2380
      - --api-addr=0.0.0.0:20280
      - --advertise-addr=kv-2:20160
      - --advertise-status-addr=kv-2:20180
      - --advertise-pd-addr=kv-2:2379
      - --advertise-pd-peer-addr=kv-2:2380
    ports: ["127.0.0.1:20282:20280"]
    volumes: ["kv-2:/var/lib/tikv"]

volumes:
  kv-0:
  kv-1:
  kv-2:
