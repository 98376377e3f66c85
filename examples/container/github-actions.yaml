# Tests against the simulator in a service container (docs/guides/operating/container.md). Copy this file to
# .github/workflows/, and set the repository variable MHSM_IMAGE to the image in your registry.
# The credentials are for a private image in GitHub's registry; grant this repository read access to the package.
# For another registry, replace them. For a public image, remove them.
name: test
on: [push, pull_request]
permissions:
  contents: read
  packages: read
jobs:
  test:
    runs-on: ubuntu-latest
    services:
      mhsm:
        image: ${{ vars.MHSM_IMAGE }}
        credentials:
          username: ${{ github.actor }}
          password: ${{ secrets.GITHUB_TOKEN }}
        ports: ["127.0.0.1:8080:8080"]
    steps:
      - uses: actions/checkout@v6
      - run: python3 -m venv .venv && .venv/bin/pip install azure-identity azure-keyvault-secrets
      - name: Create the vault, and get the CAs and the client's credentials
        env:
          CONTAINER: ${{ job.services.mhsm.id }}
        run: |
          docker cp seed.yaml "$CONTAINER:/tmp/seed.yaml"
          docker exec "$CONTAINER" mhsm apply /tmp/seed.yaml
          docker cp "$CONTAINER:/certs/mhsm-ca-bundle.crt" "$RUNNER_TEMP/"
          docker exec "$CONTAINER" mhsm env --proxy --json > "$RUNNER_TEMP/mhsm.json"
          echo "::add-mask::$(jq --raw-output .AZURE_CLIENT_SECRET "$RUNNER_TEMP/mhsm.json")"
          for name in AZURE_TENANT_ID AZURE_CLIENT_ID AZURE_CLIENT_SECRET; do
            echo "$name=$(jq --raw-output ".$name" "$RUNNER_TEMP/mhsm.json")" >> "$GITHUB_ENV"
          done
      # A self-hosted runner may have a company proxy. "env" cannot hold two names that differ only in case.
      - run: https_proxy=$HTTPS_PROXY no_proxy=$NO_PROXY .venv/bin/python app.py
        env: # for this step only, because the gateway forwards to no other host
          AZURE_KEYVAULT_URL: https://kv1.vault.azure.net
          HTTPS_PROXY: http://127.0.0.1:8080
          NO_PROXY: localhost,127.0.0.1
          REQUESTS_CA_BUNDLE: ${{ runner.temp }}/mhsm-ca-bundle.crt
