# muster for checks only, on one machine with Docker Compose: a coordinator, an outpost that probes, and the page.
#
#   docker load -i muster_VERSION_linux_ARCH.oci.tar
#   docker compose up -d --wait coordinator
#   MUSTER_TOKEN=$(docker compose exec -T coordinator muster token create --role outpost) docker compose up -d
#   docker compose exec coordinator muster create check router http://192.168.1.1/
#   docker compose logs page      # has the link to the page
#
# Only the first start needs the token. One outpost is one vote: see docs/guides/outposts.md for more.
name: muster

x-muster: &muster
  image: muster:${MUSTER_VERSION:-0.1.0}
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  coordinator:
    <<: *muster
    # For alerts, add a line such as "--notify=slack://…".
    command:
      - coordinator
      - --data-dir=/var/lib/muster/coordinator
      - --name=coordinator
      - --advertise=coordinator
    volumes: ["coordinator:/var/lib/muster/coordinator"]
    # For outposts on other machines, add: ports: ["7700:7700"]
    healthcheck: {test: [CMD, muster, status], interval: 10s}
    restart: unless-stopped

  outpost:
    <<: *muster
    # An outpost refuses private addresses by default. --check-allow opens your own networks to everyone who may create checks.
    command:
      - agent
      - --outpost
      - --data-dir=/var/lib/muster/agent
      - --node=outpost
      - --join=coordinator:7700
      - --check-allow=10.0.0.0/8,172.16.0.0/12,192.168.0.0/16,fc00::/7
    environment: {MUSTER_AGENT_TOKEN: "${MUSTER_TOKEN:-}"}
    volumes: ["outpost:/var/lib/muster/agent"]
    depends_on: {coordinator: {condition: service_healthy}}
    restart: unless-stopped

  # Gives the page a read-only certificate, and exits. The certificate lasts a year, and each "docker compose up" renews it.
  page-certificate:
    <<: *muster
    command: [config, export, --role=viewer, --user=page, /var/lib/muster/ui]
    volumes: ["coordinator:/var/lib/muster/coordinator:ro", "page:/var/lib/muster/ui"]
    depends_on: {coordinator: {condition: service_healthy}}

  page:
    <<: *muster
    command:
      - ui
      - --config=/var/lib/muster/ui/client.yaml
      - --token-file=/var/lib/muster/ui/token
      - --listen=:7707
      # With plain HTTP, the page in a container is read-only. To sign in, put a proxy with TLS in front, and give its https URL here.
      - --external-url=http://127.0.0.1:7707/
    volumes: ["page:/var/lib/muster/ui"]
    ports: ["127.0.0.1:7707:7707"]
    depends_on: {page-certificate: {condition: service_completed_successfully}}
    restart: unless-stopped

volumes: {coordinator: {}, outpost: {}, page: {}}
