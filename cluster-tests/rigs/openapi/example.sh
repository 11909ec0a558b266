# shellcheck shell=bash
# Encrypts invoice.txt with a data key, and decrypts it again. src/docs/use/applications.md says how to get the credentials.

kes_call() {
    curl --silent --show-error --fail --retry 3 --cacert "$KES_CA_FILE" \
        --cert my-app-access/client.crt --key my-app-access/client.key \
        --data "$2" "${KES_SERVER%%,*}/v1/key/$1/my-app"
}
context=$(printf invoice/42 | base64 | tr -d '\n')

key=$(kes_call generate "{\"context\": \"$context\"}") &&
    jq -er .plaintext <<<"$key" | gpg --batch --passphrase-fd 0 --symmetric invoice.txt &&
    jq -r .ciphertext <<<"$key" >invoice.txt.key

kes_call decrypt "{\"ciphertext\": \"$(cat invoice.txt.key)\", \"context\": \"$context\"}" |
    jq -r .plaintext | gpg --batch --quiet --passphrase-fd 0 --decrypt invoice.txt.gpg
