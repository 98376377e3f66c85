#!/usr/bin/env bash
# Starts a Kubernetes API server, federates one service account with a managed identity, and reads a secret
# with that account's token. Another account's token is rejected. There is no kubelet, so no pod is started.
# Needs: etcd, kube-apiserver, kubectl, az, the packages azure-identity and azure-keyvault-secrets, the vault
# "contoso-vault", and ports 6443, 12379 and 12380.
set -euo pipefail
here="$(cd "$(dirname "$0")" && pwd)"
work="$(mktemp -d)"
servers=()
clean_up() {
    [ $? = 0 ] || tail -n 10 ./*.log >&2
    # Their data is discarded, and the API server would wait for etcd during a graceful shutdown.
    kill -KILL "${servers[@]}" || true
    wait 2>/dev/null
    rm -rf "$work"
}
cd "$work"
trap clean_up EXIT
export AZURE_CORE_OUTPUT=none AZURE_CORE_ONLY_SHOW_ERRORS=true KUBECONFIG="$work/kubeconfig"
issuer=https://cluster.contoso.example
group=contoso-kubernetes

echo "Starting an API server"
openssl genrsa -out signing.key 2048
administrator="$(openssl rand -hex 16)"
echo "$administrator,administrator,1,system:masters" >tokens.csv
etcd --data-dir etcd --listen-client-urls http://127.0.0.1:12379 --advertise-client-urls http://127.0.0.1:12379 \
    --listen-peer-urls http://127.0.0.1:12380 >etcd.log 2>&1 &
servers+=($!)
kube-apiserver --etcd-servers http://127.0.0.1:12379 --cert-dir tls --token-auth-file tokens.csv \
    --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --endpoint-reconciler-type none \
    --authorization-mode RBAC --service-cluster-ip-range 10.0.0.0/24 --service-account-issuer "$issuer" \
    --service-account-key-file signing.key --service-account-signing-key-file signing.key >apiserver.log 2>&1 &
servers+=($!)
kube() { kubectl --server https://127.0.0.1:6443 --certificate-authority tls/apiserver.crt --token "$administrator" "$@"; }
deadline=$((SECONDS + 180))
until kube get --raw /readyz --request-timeout 10s >ready.log 2>&1; do
    kill -0 "${servers[@]}"
    [ "$SECONDS" -lt "$deadline" ]
    sleep 0.5
done
kube create namespace shop
kube create serviceaccount web --namespace shop
kube create serviceaccount batch --namespace shop

echo "Registering the cluster's keys" # only for the simulator: Azure downloads them from the issuer
kube get --raw /openid/v1/jwks >jwks.json
az rest --method put --url "https://graph.microsoft.com/_mhsm/issuers?issuer=$issuer" --body @jwks.json

echo "Creating an identity for the service account web"
az group create --name "$group" --location westeurope
ids="$(az identity create --name web --resource-group "$group" --query "join(' ', [clientId, principalId])" -o tsv)"
read -r client_id object_id <<<"$ids"
az identity federated-credential create --name web --identity-name web --resource-group "$group" \
    --issuer "$issuer" --subject system:serviceaccount:shop:web --audiences api://AzureADTokenExchange
az keyvault secret set --vault-name contoso-vault --name kubernetes-password --value example-password
vault="$(az keyvault show --name contoso-vault --query id -o tsv)"
assignment="$(az role assignment create --assignee-object-id "$object_id" --assignee-principal-type ServicePrincipal \
    --role "Key Vault Secrets User" --scope "$vault" --query id -o tsv)"

run_as() { # SERVICE_ACCOUNT: with the four variables that the workload identity webhook gives a pod
    kube create token "$1" --namespace shop --audience api://AzureADTokenExchange >token
    env -i PATH="$PATH" AZURE_CLIENT_ID="$client_id" AZURE_TENANT_ID="$AZURE_TENANT_ID" \
        AZURE_FEDERATED_TOKEN_FILE=token AZURE_AUTHORITY_HOST=https://login.microsoftonline.com/ \
        HTTPS_PROXY="$HTTPS_PROXY" REQUESTS_CA_BUNDLE="$REQUESTS_CA_BUNDLE" python3 "$here/main.py"
}
[ "$(run_as web)" = example-password ]
echo "web read the secret"
if run_as batch 2>batch.log; then echo "batch was not rejected" >&2; exit 1; fi
grep -q AADSTS70021 batch.log
echo "batch could not sign in"

az role assignment delete --ids "$assignment"
az group delete --name "$group" --yes
