# An application beside the simulator (docs/guides/operating/container.md). In this directory:
#   export MHSM_CLIENT_SECRET=$(openssl rand -hex 16)
#   docker compose run --rm app
services:
  mhsm:
    image: mhsm-pool-simulator
    build:
      context: ../..
      dockerfile: deploy/Dockerfile
    environment:
      MHSM_TENANT_ID: &tenant-id 11111111-1111-1111-1111-111111111111
      MHSM_CLIENT_ID: &client-id 22222222-2222-2222-2222-222222222222
      MHSM_CLIENT_SECRET: &client-secret ${MHSM_CLIENT_SECRET:?choose a secret of at least 16 characters}
      MHSM_SEED_FILE: /seed.yaml
    volumes:
      - ./seed.yaml:/seed.yaml:ro
      - certs:/certs
      - data:/data # without it, each new container has a new pool
  app:
    build: .
    depends_on:
      mhsm:
        condition: service_healthy
    environment:
      AZURE_KEYVAULT_URL: https://kv1.vault.azure.net
      AZURE_TENANT_ID: *tenant-id
      AZURE_CLIENT_ID: *client-id
      AZURE_CLIENT_SECRET: *client-secret
      # Docker may add a company proxy in both spellings, so override all four.
      HTTPS_PROXY: &proxy http://mhsm:8080
      https_proxy: *proxy
      NO_PROXY: &no-proxy mhsm,localhost,127.0.0.1
      no_proxy: *no-proxy
      REQUESTS_CA_BUNDLE: /certs/mhsm-ca-bundle.crt
    volumes:
      - certs:/certs:ro
volumes:
  certs:
  data:
