#!/usr/bin/env bash
# Runs kes.exe under Wine, alone and against a cluster on Linux: cluster-tests/rigs/windows/check.sh KES KES_EXE BAO PWSH
#
# Needs Wine, MinGW and jq. PowerShell for Linux runs the commands of the manual and those that the program prints.
# real-windows.ps1 tests what Wine hides.
set -euo pipefail
kes=$(realpath "$1") exe=$(realpath "$2") bao=$3 pwsh=$4
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/common/cluster.sh
. cluster-tests/rigs/common/manual-blocks.sh
manual=$checkout/src/docs/start/windows.md

export WINEPREFIX=$work/wine WINEDEBUG=-all WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe=' LC_ALL=C.UTF-8 HOME=$work \
    POWERSHELL_TELEMETRY_OPTOUT=1 POWERSHELL_UPDATECHECK=Off
unset DISPLAY XDG_RUNTIME_DIR
umask 022
release_files() { wineserver --kill && wineserver --wait; }

windows() { wine "$work/kes.exe" "$@"; }
windows_path() { echo "Z:${1//\//\\}"; } # PATH
# Wine gives the user's rights to the group too.
is_private() { [[ $(stat -c %a "$1") == ??0 ]] || fail "other users can access $1"; } # FILE
has_exited() { ! kill -0 "$1" 2>/dev/null; } # PID

# Runs COMMANDS in PowerShell, with the drives and the variable TEMP of Wine.
powershell() { # COMMANDS
    "$pwsh" -NoProfile -NonInteractive -Command "\$ErrorActionPreference = 'Stop'
        \$null = New-PSDrive Z FileSystem /; \$null = New-PSDrive C FileSystem '$WINEPREFIX/drive_c'
        \$env:TEMP = '$temp'
        function kes { wine '$work/kes.exe' @args; if (\$LASTEXITCODE) { exit 1 } }
        $1"
}

# Starts a server, and sets `server` to its process ID. Without job control, the process would ignore SIGINT.
start_server() { # ARGUMENT...
    set -m
    wine "$work/kes.exe" server "$@" >"$work/server.log" 2>&1 </dev/null &
    server=$!
    set +m
    wait_for grep -q 'up and running' "$work/server.log"
}

# Wine passes SIGINT on as Ctrl-C.
stop_server() {
    kill -INT "$server"
    wait_for has_exited "$server"
    wait "$server" || fail "the server has exited with $?"
    prints Goodbye cat "$work/server.log"
}

step "Wine"
mkdir "$WINEPREFIX"
wineserver --persistent
wineboot --init >"$work/wine.log" 2>&1
cp "$exe" "$work/kes.exe"
[ -e "$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll" ] ||
    x86_64-w64-mingw32-gcc -shared -o "$work/bcryptprimitives.dll" cluster-tests/rigs/windows/random.c -ladvapi32
temp=$(wine cmd /c 'echo %TEMP%' | tr -d '\r')
mkdir "$work/Zoë's 鍵 files" && cd "$work/Zoë's 鍵 files"
prints windows/amd64 windows --version
! x86_64-w64-mingw32-objdump -p "$exe" | grep 'DLL Name: lib' || fail "the program needs a library that Windows lacks"
powershell "\$null = [scriptblock]::Create((Get-Content -Raw '$checkout/cluster-tests/rigs/windows/real-windows.ps1'))"

step "the README's development server"
start=$(cd "$checkout" && commands README.md "One server without Docker" sh 1)
read -ra options <<<"${start#* -- server }"
start_server "${options[@]}"
key_file=$(winepath "$temp")/kes-dev-apikey.txt
is_private "$key_file"
prints '^True' powershell "$(commands "$manual" "A development server" powershell 2)"
rejects 'bind: ' timeout 60 wine "$work/kes.exe" server "${options[@]}"
stop_server
[ ! -e "$key_file" ] || fail "the API key was left behind"

step "identities"
windows identity new --key 'client ä.key' --cert 'client ä.crt' >/dev/null
is_private 'client ä.key'
[ "$(windows identity of 'client ä.crt')" = "$("$kes" identity of 'client ä.crt')" ] || fail "the identities differ"
rejects 'exists' windows identity new --key 'CLIENT ä.key' --cert other.crt
windows identity new --force --key both.pem --cert BOTH.PEM >/dev/null
prints 'BEGIN CERTIFICATE' cat both.pem
for name in nul Con.key com1 data:stream dot.; do rejects 'on Windows' windows identity new --key $name --cert other.crt; done

step "keys, a grant and a diagnosis against a cluster on Linux"
start_cluster
KES_SERVER=$(node_url 1),$(node_url 2),$(node_url 3)
cp "$SSL_CERT_FILE" servers.crt
export KES_SERVER KES_CA_FILE=servers.crt
unset SSL_CERT_FILE SSL_CERT_DIR
windows key create orders
windows key rotate orders
dek=$(windows key dek orders)
"$kes" key decrypt orders "$(jq -r .ciphertext <<<"$dek")" | grep -F "$(jq -r .plaintext <<<"$dek")" >/dev/null
prints healthy windows cluster status
[ "$(windows diagnose --json | jq -c '[.findings[].code] | sort')" = "$("$kes" diagnose --json | jq -ce '[.findings[].code] | sort')" ] ||
    fail "the diagnoses differ"

loading=$(windows access grant --keys orders orders | sed -n 's/^    \(\$env:.*\)/\1/p')
for file in orders-access{,/apikey,/client.key,/service.env}; do is_private "$file"; done
prints "$("$kes" identity of orders-access/client.crt)" powershell "$loading
    Set-Location /; kes key dek orders; kes identity info --json"
prints 'Nothing has changed' windows access grant --keys orders orders
rejects 'orders' windows access grant --keys other Orders
windows access grant --keys orders --service-dir /etc/orders orders >/dev/null
prints '^KES_CA_FILE=/etc/orders/servers.crt$' cat orders-access/service.env
"$kes" access grant --keys orders --force linux >/dev/null
rejects service-dir windows access grant linux
rejects service-dir windows access grant --keys orders --sidecar store

step "a snapshot, and a file of 100 MB"
for _ in first repeated; do windows cluster snapshot save --force "$(windows_path "$PWD/backup ü.snapshot")" >/dev/null; done
is_private 'backup ü.snapshot'
prints '"orders"' "$kes" cluster snapshot show --json --key "$work/nodes/root.key" 'backup ü.snapshot'
head -c 100000000 /dev/urandom >'data ß.bin'
windows file encrypt --out 'data ß.age' orders 'data ß.bin'
"$kes" file decrypt 'data ß.age' | cmp - 'data ß.bin'
head -c 1000000 'data ß.bin' >small
"$kes" file encrypt --out small.age orders small
wine cmd /c "$(windows_path "$work/kes.exe") file decrypt small.age >redirected"
cmp small redirected
long=$(printf 'long-name-%.0s' {1..15})
mkdir -p "$long/$long"
windows file decrypt --out "$long\\$long\\small" small.age
cmp small "$long/$long/small"
is_private "$long/$long/small"

step "binary data in a pipe is refused"
piped() { windows "$@" | cat; }
rejects PowerShell piped file encrypt orders small
rejects PowerShell piped file decrypt small.age
rejects PowerShell piped cluster snapshot save -
echo text | rejects PowerShell windows file encrypt --out piped.age orders
echo text | rejects PowerShell windows key encrypt --in - orders
[ ! -e piped.age ] || fail "a refused command has written a file"

step "a server on OpenBao"
start_openbao "$bao" $((first + 5))
admin() { env -i HOME="$work" BAO_ADDR="http://127.0.0.1:$((first + 5))" BAO_TOKEN=root "$bao" "$@"; }
admin secrets enable -path=kv -version=2 kv
admin auth enable approle
commands "$checkout/src/docs/deploy/keystores.md" "HashiCorp Vault and OpenBao" hcl | admin policy write kes -
admin write auth/approle/role/kes token_policies=kes
windows identity new --key 'server é.key' --cert 'server é.crt' --ip 127.0.0.1 >/dev/null
configuration() { # SECTIONS
    printf '%s\n' "version: v1" "address: 127.0.0.1:$((first + 7))" "admin: {identity: $("$kes" identity of "$KES_API_KEY")}" \
        "tls: {key: server é.key, cert: server é.crt}" "$@"
}
vault="keystore: {vault: {endpoint: 'http://127.0.0.1:$((first + 5))', engine: kv, version: v2, prefix: kes, approle: {
  id: $(admin read -field=role_id auth/approle/role/kes/role-id), secret: $(admin write -f -field=secret_id auth/approle/role/kes/secret-id)}}}"
configuration "$vault" | sed 's/$/\r/' >'vault ö.yml'
at_server() { KES_SERVER=https://127.0.0.1:$((first + 7)) KES_CA_FILE='server é.crt' "$@"; }
start_server --config 'vault ö.yml'
for name in orders Orders; do at_server "$kes" key create $name; done
dek=$(at_server "$kes" key dek Orders)
at_server windows reload
stop_server
start_server --config 'vault ö.yml'
at_server windows key decrypt Orders "$(jq -r .ciphertext <<<"$dek")" | grep -F "$(jq -r .plaintext <<<"$dek")" >/dev/null

step "the system's certificates are trusted"
without_file() { at_server env -u KES_CA_FILE wine "$work/kes.exe" key dek Orders; }
rejects 'certificate' without_file
x86_64-w64-mingw32-gcc -o "$work/trust.exe" "$checkout/cluster-tests/rigs/windows/trust.c" -lcrypt32
openssl x509 -in 'server é.crt' -outform DER -out server.der
wine "$work/trust.exe" server.der
prints plaintext without_file
stop_server

step "refusals, which change nothing"
"$kes" init >/dev/null
"$kes" cluster root-key new --out root.key >/dev/null
"$kes" access grant --keys 'minio*' --preset object-store --no-protect --sidecar minio >/dev/null 2>&1
head -c 32 /dev/urandom >master.key
mkdir keys
configuration "keystore: {fs: {path: keys}}" >fs.yml
configuration "keystore: {encryptedfs: {path: new-keys, masterKeyPath: master.key, masterKeyCipher: AES256}}" >encrypted.yml
configuration "$vault" "audit: {file: {path: audit.jsonl}}" >audit.yml
configuration "cluster: {name: a, address: '127.0.0.1:1', path: data, root_key: {file: root.key}, members: {a: '127.0.0.1:1'}}" >node.yml
cp 'vault ö.yml' vault.yml
listing() { find . -printf '%p %s %T@\n' | sort; }
before=$(listing)
while read -ra command; do
    rejects 'is not available on Windows; use WSL 2 or Docker' timeout 60 wine "$work/kes.exe" "${command[@]}" </dev/null
done <<'END'
server --config node.yml
server --config node.yml --check
server --config fs.yml
server --config encrypted.yml
server --config audit.yml
sidecar minio-access
kubernetes-kms --key orders --socket kms.sock
migrate --from vault.yml --to encrypted.yml
migrate --from fs.yml --to vault.yml
init other
cert renew
cluster add node2
cluster save-id
cluster root-key new --out new.key
cluster root-key wrap --config node.yml
cluster root-key split --shares 3 --threshold 2 --out shares
cluster root-key combine --out new.key
cluster recover --config node.yml
cluster reset data
cluster site take-over --config node.yml
cluster site rejoin --config node.yml
END
diff <(echo "$before") <(listing)

# These commands are refused only beside the cluster's own directory, which they would have to update.
"$kes" server --config kes-cluster/node1/config.yml >"$work/own.log" 2>&1 &
# shellcheck source=/dev/null
. kes-cluster/admin.env
"$kes" cluster status --wait >/dev/null
rejects 'not available on Windows' windows cluster join --learner node2 127.0.0.1:1
rejects 'not available on Windows' windows cluster remove node1
rejects 'not available on Windows' windows cluster leave
step "passed"
