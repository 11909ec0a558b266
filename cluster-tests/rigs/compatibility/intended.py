"""The intended differences from released programs. Each one needs an upgrade note in the manual."""

# Maps a regular expression for a line of the report to the reason. An entry that matches no line is an error.
INTENDED = {
    r"^0\.3\.0 changed_admin: ListKeys \{\}: gives 400":
        "The former admin created the key of the AWS secrets, and could use it to sign as the new admin.",
    r"^0\.3\.0 commands: kes key rotate --every 90m one: gives":
        "Schedules have whole hours. Rounding would silently set another interval.",
    r"^0\.3\.0 cluster: Encrypt .* after CancelKeyDeletion: gives 400 .*DisabledException":
        "The key stays disabled until EnableKey, as in AWS.",
    r"^0\.3\.0 \w+: PUT /v1/auth/token/revoke-self: gives 400":
        "The token stays valid, so a success would be false.",
    r'^0\.3\.0 \w+: CreateKey \{"Policy": "\{\}"\}: gives 400':
        "The server doesn't enforce key policies, so a success would be false.",
    r"^0\.3\.0 \w+: GET \S+ with a blank token: gives 403":
        "A client whose token is missing must not get the rights of its certificate instead.",
    r"^0\.3\.0 \w+: POST \S+/config .* without a User-Agent: gives 204":
        "Ceph, which sends no User-Agent, deletes a key only after a response without a body.",
    r"^0\.[13]\.0 directory: kes key create unused after its removal at a terminal: gives 1 .*exists":
        "`kes key rm` asks before it makes data unreadable. --force skips the question.",
    r"^0\.[1-6]\.0 unserved: \w+ \S+/(data|metadata|(un)?delete|destroy|mounts)\b.* token.*: gives 400":
        "A KV client takes 404 as proof that its secret is absent, and replaces its key.",
    r"^0\.[3-6]\.0 unserved: GET /v1/sys/\S*mounts(/transit\S*)? with .*, transit on: gives 200":
        "These routes describe each known mount, because KV clients read the version of their engine there.",
}
