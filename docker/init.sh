#!/bin/sh
# Creates the secrets and the configuration of Consul and the node. Existing secrets are kept.
#
#   init.sh secrets      before the other services of compose.yaml
#   init.sh host         before the other services of host.yaml
#   init.sh host leave   when a host leaves for good: its Consul agent stops being a server
#   init.sh consul       starts Consul on a host, with a new configuration
#   init.sh agent FLAG…  starts Consul with these flags
set -eu

# The user and group of the node in its image.
NODE=10001:10001
# The same user, and the group of the balancer.
NODE_AND_LB=10001:101
SECRETS="cluster.secret admin.token"

fail() {
    echo "init: $*" >&2
    exit 1
}

random() {
    head -c 32 /dev/urandom | base64
}

make_secrets() {
    for secret in "$@"; do
        [ -s "/secrets/$secret" ] && continue
        (umask 077 && random >"/secrets/$secret.new")
        mv "/secrets/$secret.new" "/secrets/$secret"
        echo "init: made $secret"
    done
}

give_secrets() {
    chmod 0711 /secrets
    for secret in $SECRETS; do
        chown "$NODE" "/secrets/$secret"
        chmod 0400 "/secrets/$secret"
    done
    # What the operator has put there: certificates, for the balancer too, and the tokens of clients.
    for file in /secrets/*.pem; do
        [ -e "$file" ] || continue
        chown "$NODE_AND_LB" "$file"
        chmod 0440 "$file"
    done
    if [ -e /secrets/client.tokens ]; then
        chown "$NODE" /secrets/client.tokens
        chmod 0400 /secrets/client.tokens
    fi
}

# The address of this host: the one from which it reaches the first host.
own_address() {
    ip -4 route get "$1" | sed -n 's/.* src \([0-9.]*\).*/\1/p'
}

# Prints a JSON list of the arguments after the first one, each with the first one appended.
quoted() {
    after=$1 list=
    shift
    for word in "$@"; do
        list="$list${list:+, }\"$word$after\""
    done
    echo "$list"
}

consul_config() {
    cat <<END
{
  "node_name": "$name",
  "bind_addr": "$address",
  "client_addr": "127.0.0.1",
  "encrypt": "$(cat /secrets/gossip.key)",
  "retry_join": [$(quoted "" "$@")],
  "performance": {"raft_multiplier": 1},
  "dns_config": {"only_passing": true, "enable_truncate": true},
  $serves
}
END
}

node_config() {
    cat <<END
name = "$name"
advertise-client = "$address:8080"
advertise-admin = "$admin:8081"
advertise-peer = "$address:8082"
# Not 0.0.0.0: with an outdated address the node fails to listen, and Docker starts it again.
peer = "$address:8082"
seeds = [$(quoted :8082 "$@")]
END
}

host() {
    # shellcheck disable=SC2086
    set -- $(echo "${CONSUL_SERVERS:-}" | tr ',' ' ')
    [ $# -gt 0 ] || fail "CONSUL_SERVERS is empty: copy .env.example to .env and set it"
    case $# in
        1 | 3 | 5) ;;
        *) fail "CONSUL_SERVERS names $# hosts; it must be 1, 3 or 5, the same on every host" ;;
    esac
    name=${QUORATE_NAME:-$(hostname)}
    address=${QUORATE_ADDRESS:-$(own_address "$1")}
    [ -n "$address" ] || fail "there is no way from here to $1: set QUORATE_ADDRESS in .env"
    admin=${QUORATE_ADMIN_LISTEN:-127.0.0.1}
    [ "$admin" != 0.0.0.0 ] || admin=$address
    serves='"leave_on_terminate": true'
    for server in "$@"; do
        # Docker starts Consul again after it has left. It must then be a client: the vote of a server
        # would be missing once the host is gone.
        [ "$leaves" = leave ] && break
        [ "$server" = "$address" ] && serves="\"server\": true, \"bootstrap_expect\": $#"
    done
    if [ "$address" = "$1" ]; then
        make_secrets $SECRETS gossip.key
    fi
    for secret in $SECRETS gossip.key; do
        [ -s "/secrets/$secret" ] ||
            fail "secrets/$secret is not here: copy the folder secrets from $1, where it was made"
    done
    give_secrets
    consul_config "$@" >/consul-config/host.json
    node_config "$@" >/node-config/quorate.toml
    echo "init: this host is $name, $address"
}

# A server of Consul 1.15 or later refuses to start if this file says that it last ran over a week ago
# (server_rejoin_age_max). Old data in Consul is harmless here, because the nodes register again.
start_consul() {
    rm -f /consul/data/server_metadata.json
    exec docker-entrypoint.sh "$@"
}

case ${1:-} in
    secrets)
        # shellcheck disable=SC2086
        make_secrets $SECRETS
        give_secrets
        ;;
    host)
        leaves=${2:-}
        host
        echo "$leaves" >/consul-config/leaves
        ;;
    consul)
        leaves=$(cat /consul-config/leaves)
        host
        start_consul agent -config-file=/consul-config/host.json
        ;;
    agent) start_consul "$@" ;;
    *) fail "usage: init.sh secrets | host [leave] | consul | agent FLAG…" ;;
esac
