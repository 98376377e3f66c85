#!/usr/bin/env bash
# Applies main.tf, lets the key rotate, checks that the webhook and the services get the new version, and destroys it.
#   mhsm run --network private -- run.sh CERTIFICATE KEY    the webhook's TLS files, for 127.0.0.1
# Needs: a testing pool that was started with SSL_CERT_FILE=CERTIFICATE.
set -euo pipefail
here="$(cd "$(dirname "$0")" && pwd)"
exec 3< <(exec python3 "$here/webhook.py" "${1:?missing CERTIFICATE}" "${2:?missing KEY}")
webhook=$!
read -r -t 60 -u 3 TF_VAR_webhook_url

work="$(mktemp -d)"
cp "$here/main.tf" "$work"
cd "$work"
# After a failure the state is the only record of what was created.
trap 'if [ $? = 0 ]; then rm -rf "$work"; else echo "the state is in $work" >&2; fi; kill "$webhook"' EXIT
export TF_INPUT=0 TF_IN_AUTOMATION=1 TF_VAR_webhook_url

tofu init
tofu apply -auto-approve
tofu plan -detailed-exitcode
read -r -t 60 -u 3 first

mhsm clock advance 31d
read -r -t 60 -u 3 rotated
echo "the webhook received $first, then $rotated"
[ "$rotated" != "$first" ]
mhsm clock advance 25h # Azure's services take up to a day to use a new version
tofu apply -auto-approve -refresh-only
[ "$(tofu output -raw sql_key)" = "$rotated" ]
[ "$(tofu output -raw disk_key)" = "$rotated" ]

tofu destroy -auto-approve
