# Source this file after steps.sh. Sets up `kes kubernetes-kms` as the page about Kubernetes Secrets describes it.
# shellcheck source=cluster-tests/rigs/common/manual-blocks.sh
. "${here:?}/../common/manual-blocks.sh"
manual=${checkout:?}/src/docs/connect/kubernetes-secrets.md

# Creates the key and the API key of the provider, and gives that API key the rules of the page.
set_up_key() {
    local identity
    add_command kes "${kes:?}"
    PATH=${work:?}/commands:$PATH paste_into bash "$(commands "$manual" 'Set it up')"
    identity=$("$kes" identity of kubernetes.apikey)
    commands "$manual" 'Set it up' yaml 1 | grep -o '/v1/.*' | jq -Rn '{allow: [inputs]}' | "$kes" policy create --force kubernetes -
    "$kes" policy assign kubernetes "$identity"
}

start_provider() { # KEY
    daemon provider env KES_SERVER="$(node_url 1),${second:?}" KES_API_KEY="$(cat kubernetes.apikey)" \
        SSL_CERT_FILE="$SSL_CERT_FILE" "$kes" kubernetes-kms --key "$1" --socket "$work/kms.sock"
    wait_for test -S kms.sock
}

# Prints the page's configuration for an API server that does not encrypt yet.
plain_configuration() { commands "$manual" 'Set it up' yaml 2; }

# Copies a configuration, and inserts the page's provider at POSITION into each list of providers. The provider is named
# keswick in the first list, keswick-2 in the second, and so on. Each existing provider must be on one line.
insert_provider() { # POSITION
    local provider
    provider=$(commands "$manual" 'Set it up' yaml 3 | sed "s/^/  /; s|unix:///run/kes-kms|unix://$work|")
    provider=$provider awk -v position="$1" '
        { print }
        /^  providers:/ { lists++; count = 1 }
        /^  - / { count++ }
        /^  (providers:|- )/ && count == position {
            entry = ENVIRON["provider"]
            if (lists > 1) sub(/name: [^\n]*/, "&-" lists, entry)
            print entry
        }'
}
