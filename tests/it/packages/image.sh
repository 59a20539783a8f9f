#!/usr/bin/env bash
# Makes an image of a package, runs it, and asks it something. Arguments: scripts/image, and the package.
set -euo pipefail
store=$(mktemp -d)
container=
finish() {
    [ -z "$container" ] || buildah rm "$container" >/dev/null
    buildah rmi --all >/dev/null || true
    rm -rf "$store"
}
trap finish EXIT
# Nothing of the machine's own images is touched.
export CONTAINERS_STORAGE_CONF=$store/storage.conf BUILDAH_ISOLATION=chroot
printf '[storage]\ndriver = "vfs"\nrunroot = "%s/run"\ngraphroot = "%s/graph"\n' "$store" "$store" >"$CONTAINERS_STORAGE_CONF"

"$1" "$2" quorate-test >/dev/null
container=$(buildah from quorate-test)
port=$((20000 + $$ % 10000))
timeout 60 buildah run "$container" -- /usr/bin/quorate /etc/quorate/quorate.conf --port "$port" --http-port $((port + 1)) >"$store/said" 2>&1 &
running=$!
until [ "$(redis-cli -p "$port" PING 2>/dev/null)" = PONG ]; do
    kill -0 "$running" || { cat "$store/said" >&2; exit 1; }
    sleep 0.1
done
if grep -qs '^0\{31\}1 ' /proc/net/if_inet6; then
    [ "$(redis-cli -h ::1 -p "$port" PING)" = PONG ]
    curl -fsS --noproxy '*' "http://[::1]:$((port + 1))/healthz" >/dev/null
fi
id=$(redis-cli -p "$port" INFO server | sed -n 's/^process_id:\([0-9]*\).*/\1/p')
user=$(stat -c %u "/proc/$id")
redis-cli -p "$port" SHUTDOWN
wait "$running"
echo "user $user serves"
