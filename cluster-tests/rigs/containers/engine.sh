# Starts Docker inside the sandbox, and builds stand-ins for the images that it can't pull there.
[ -n "${KES_SANDBOX:-}" ] || { echo "stand-in images may exist only in the sandbox of sandbox.sh" >&2 && exit 1; }

# Starts Docker with stand-ins for the base images of scripts/Dockerfile. Their `cargo` only copies the program under test.
start_docker() { # [OPTION...]
    # Send all pulls to an empty server, which logs them.
    mkdir -p /run/empty
    busybox httpd -f -vv -p 127.0.0.1:5000 -h /run/empty 2>/logs/pulls.log &
    dockerd --registry-mirror http://127.0.0.1:5000 --https-proxy http://127.0.0.1:5000 --dns 127.0.0.1 \
        --data-root /data/docker --exec-opt native.cgroupdriver=cgroupfs "$@" >/logs/dockerd.log 2>&1 &
    docker_pid=$!
    retry 180 docker info
    tar -C /cache/base -c . | docker import -c 'ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin' - base >/dev/null
    docker tag base "$(grep -o 'debian:[^ ]*' scripts/Dockerfile)"
    cat >/data/bin/cargo <<'END'
#!/bin/sh -e
[ "$1 $2" = "build --profile" ]
grep -qxF "[profile.$3]" Cargo.toml
install -D /usr/local/bin/kes "target/$3/kes"
END
    chmod +x /data/bin/cargo
    stand_in "$(grep -o 'rust:[^ ]*' scripts/Dockerfile)" 'COPY cargo kes /usr/local/bin/'
}

stop_docker() {
    kill "$docker_pid"
    wait "$docker_pid"
}

# Builds the image NAME from the minimal Debian and the files in /data/bin.
stand_in() { # NAME INSTRUCTION...
    printf '%s\n' 'FROM base' "${@:2}" | docker build -q -t "$1" -f - /data/bin >/dev/null
}
