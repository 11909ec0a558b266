# One node of Keswick for your own Compose project: see src/docs/guide/one-machine.md.
#
# `up` only runs the node. It creates no secrets, and changes none of your files.

x-keswick: &keswick
  image: keswick:production
  pull_policy: never # you build it; the name is not ours in any registry
  user: "OWNER" # the numbers of the user and the group that own the folders of this project
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  # Other services reach the node at https://keswick:7373. It publishes no port.
  keswick:
    <<: *keswick
    restart: unless-stopped
    volumes:
      # Docker would create a missing folder for root.
      - { type: bind, source: ./kes-cluster/node1, target: /etc/kes, read_only: true, bind: { create_host_path: false } }
      - { type: bind, source: ./kes-snapshots, target: /var/backups/kes, bind: { create_host_path: false } }
      - { type: bind, source: ./kes-audit, target: /var/log/kes, bind: { create_host_path: false } }
      - kes-data:/var/lib/kes
    # Equal limits leave no swap, to which keys could be written.
    mem_limit: 1g
    memswap_limit: 1g
    logging:
      driver: json-file
      options: { max-size: 20m, max-file: "5" }

  # The command line, as the admin and in the folder of this project: docker compose run --rm kes cluster status
  kes:
    <<: *keswick
    profiles: [cli]
    healthcheck:
      disable: true
    environment:
      KES_SERVER: https://keswick:7373
      KES_API_KEY_FILE: kes-cluster/admin.apikey
      KES_CA_FILE: kes-cluster/servers.crt
      MC_HOST_store: # from your shell, for `kes diagnose --store store`
    working_dir: /project
    volumes: [".:/project"]
    # Covers the volume of the image. A snapshot that was saved there would be deleted with the container.
    tmpfs: ["/var/lib/kes:ro"]

volumes:
  kes-data:
