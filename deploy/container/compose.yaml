# A trial cluster of seven nodes with S3 at https://127.0.0.1:9000. Linted, never run in containers. It needs the image of Containerfile.
#   ./seccomp-profile DEFAULT_PROFILE >seccomp.json
#   docker compose up --detach
#   docker compose logs init      # the access key, drawn at the first start
#   docker compose cp g1:/var/lib/plinth/trial/admin/s3-ca.crt . && export AWS_CA_BUNDLE=$PWD/s3-ca.crt
#   docker compose exec g1 plinth status
#   docker compose stop s1
# The nodes share one volume and g1's loopback addresses, so this is no pattern for production.

x-node: &node
  image: plinth
  volumes: ["data:/var/lib/plinth"]
  working_dir: /var/lib/plinth
  read_only: true
  cap_drop: [ALL]
  # The default filters of Docker and Podman forbid io_uring, so this one adds its three system calls.
  security_opt: ["seccomp=seccomp.json", "no-new-privileges:true"]
  stop_grace_period: 3m

x-beside-g1: &beside-g1
  <<: *node
  network_mode: service:g1
  depends_on: [g1]

services:
  init:
    <<: *node
    entrypoint: [sh, -c, "test -d trial || plinth init cluster --dir trial --meta 3 --storage 3 --gateway 1"]
  g1:
    <<: *node
    command: server --config trial/g1/plinth.toml
    environment:
      PLINTH__GATEWAY__LISTEN: 0.0.0.0:9000
      PLINTH_PROFILE: trial/admin/profile.toml
    ports: ["127.0.0.1:9000:9000"]
    depends_on:
      init: {condition: service_completed_successfully}
  m1: {<<: *beside-g1, command: server --config trial/m1/plinth.toml}
  m2: {<<: *beside-g1, command: server --config trial/m2/plinth.toml}
  m3: {<<: *beside-g1, command: server --config trial/m3/plinth.toml}
  s1: {<<: *beside-g1, command: server --config trial/s1/plinth.toml}
  s2: {<<: *beside-g1, command: server --config trial/s2/plinth.toml}
  s3: {<<: *beside-g1, command: server --config trial/s3/plinth.toml}

volumes:
  data:
