# Three machines of a pool as three containers; each has its own directory only (README.md).
x-machine: &machine
  image: mhsm-pool-simulator
  user: "${MHSM_USER:-10001}"
  environment:
    MHSM_DATA_DIR: /var/lib/mhsm/pool
  restart: always
  stop_grace_period: 40s
  read_only: true
  tmpfs: /tmp
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    core: 0
    memlock: 67108864
    nofile: 65536

services:
  hsm-0:
    <<: *machine
    volumes: ["./hsm/machine-0:/var/lib/mhsm/pool", "./firmware:/srv/firmware:ro"]
  hsm-1:
    <<: *machine
    volumes: ["./hsm/machine-1:/var/lib/mhsm/pool", "./firmware:/srv/firmware:ro"]
  hsm-2:
    <<: *machine
    volumes: ["./hsm/machine-2:/var/lib/mhsm/pool", "./firmware:/srv/firmware:ro"]
  # docker compose run --rm operator mhsm status
  operator:
    <<: *machine
    profiles: [operator]
    restart: "no"
    environment:
      MHSM_DATA_DIR: /home/mhsm/hsm/operator
    volumes:
      - ./work:/home/mhsm # the working directory
      - ./hsm/operator:/home/mhsm/hsm/operator
      - ./officers:/home/mhsm/officers
      - ./firmware:/srv/firmware
