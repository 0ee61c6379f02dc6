# Three nodes and an application that takes a lock (docs/deploy.md). In this directory, run:
#
#     (umask 077; set -C; echo "VSYNC_SECRET=$(openssl rand -hex 32)" > .env)     # only once
#     docker compose up
name: vsync

x-container: &container
  image: vsync:0.8.0.dev0
  pull_policy: never  # the image is in no registry; node1 builds it
  user: "7410:7410"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

# The address of each node is its service name, because a container can get another IP address at any start.
x-node: &node
  <<: *container
  restart: unless-stopped
  stop_grace_period: 60s  # as in the systemd unit
  environment:
    VSYNC_SECRET: ${VSYNC_SECRET:?create the file .env, as the top of compose.yaml shows}
    VSYNC_SEEDS: node1,node2,node3  # list every node, or seeds that all lose their volumes could found a second cluster
    VSYNC_EXPECT: 3
    VSYNC_VOTERS: 3  # further nodes serve locks, but have no vote
    VSYNC_URL: /var/lib/vsync/vsyncd.sock  # for the health check, and for "docker compose exec node1 vsync check"
  healthcheck:
    test: [CMD, vsync, status, --ready]
    interval: 20s  # each check starts Python; engines before Docker 25 refuse start_interval
    timeout: 10s
    retries: 3
    start_period: 60s

services:
  node1:
    <<: *node
    build: {context: ../.., dockerfile: configs/container/Containerfile}
    hostname: node1
    command: vsync up --foreground --dir /var/lib/vsync --listen 0.0.0.0 --address node1
    volumes: ["node1:/var/lib/vsync"]

  node2:
    <<: *node
    hostname: node2
    command: vsync up --foreground --dir /var/lib/vsync --listen 0.0.0.0 --address node2
    volumes: ["node2:/var/lib/vsync"]

  node3:
    <<: *node
    hostname: node3
    command: vsync up --foreground --dir /var/lib/vsync --listen 0.0.0.0 --address node3
    volumes: ["node3:/var/lib/vsync"]

  # Creates the application's client key through the socket of node1, unless the key is already valid, and exits.
  client-key:
    <<: *container
    depends_on:
      node1: {condition: service_started}  # the command notices sooner than the health check that it is ready
    network_mode: none
    environment:
      VSYNC_URL: /var/lib/vsync/vsyncd.sock
    command:
      - sh
      - -ec
      - |
        vsync status --ready --wait 2m > /dev/null
        vsync clients add app --user 10001 --ensure --output /run/vsync/app.key
        chmod 640 /run/vsync/app.key
    volumes:
      - node1:/var/lib/vsync:ro  # a local client needs the same path as the node
      - client-key:/run/vsync  # at this path, a new volume belongs to user 7410

  # Replace the image and the command with your own. Only one of the two replicas works at a time.
  app:
    <<: *container
    user: "10001:10001"
    group_add: ["7410"]  # to read the key
    restart: unless-stopped
    deploy: {replicas: 2}
    depends_on:  # "docker compose down" also stops the application before the nodes
      client-key: {condition: service_completed_successfully}
      node2: {condition: service_started}
      node3: {condition: service_started}
    environment:
      VSYNC_URL: vsync://node1,node2,node3
      VSYNC_CLIENT_KEY: /mnt/key/app.key
    command: [dlm, run, worker, --, sh, -c, 'echo "working with fence $$DLM_FENCE"; exec sleep infinity']
    volumes: ["client-key:/mnt/key:ro"]

volumes:
  node1:
  node2:
  node3:
  client-key:
