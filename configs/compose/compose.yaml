# A coordinator and two workers on one machine: docker compose -f configs/compose/compose.yaml up --detach
# docs/reference/install.md says how to build the image, and how to submit sweeps.
name: bonfire

x-image: &image
  image: ${BONFIRE_IMAGE:-bonfire:0.7.0}

services:
  coordinator:
    <<: *image
    command: [bonfire, coordinator, --data, /data/fleet, --listen, 0.0.0.0]
    user: bonfire
    hostname: coordinator
    ports: ["127.0.0.1:7400:7400"] # without the address, other machines reach it, too
    volumes: ["fleet:/data"]
    restart: unless-stopped

  # Hands the workers their token. Trials must not see the coordinator's volume, which has the token that allows everything.
  token:
    <<: *image
    command:
      - sh
      - -c
      - until [ -s /data/fleet/worker-token ]; do sleep 1; done; install -o bonfire -m 400 /data/fleet/worker-token /join
    volumes: ["fleet:/data:ro", "join:/join"]
    depends_on: [coordinator]

  worker:
    <<: *image
    command: [bonfire, worker, --coordinator, "coordinator:7400", --token-file, /join/worker-token, --data, /data]
    user: bonfire
    scale: 2
    cpus: ${WORKER_CPUS:-2}
    mem_limit: ${WORKER_MEMORY:-8g}
    shm_size: ${WORKER_MEMORY:-8g} # PyTorch's data loaders need more than Docker's 64 MB
    # gpus: all                    # with scale: 1
    environment:
      BONFIRE_POD_CPUS: ${WORKER_CPUS:-2}
      BONFIRE_POD_SHM: /dev/shm
    volumes: ["join:/join:ro"]
    depends_on: { token: { condition: service_completed_successfully } }
    stop_grace_period: 130s # for saving the trials
    restart: unless-stopped

volumes:
  fleet:
  join:
